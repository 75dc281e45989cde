#!/usr/bin/env bash
# Builds the `orchestra` to ship as `dist/orchestra` in the target directory. Two profiles of `loadtest train` guide it:
#
# 1. The first guides the compiler, so an instrumented build precedes the real one
#    (https://doc.rust-lang.org/rustc/profile-guided-optimization.html).
# 2. The second guides BOLT, which reorders the linked code, including RocksDB and jemalloc
#    (https://github.com/llvm/llvm-project/tree/main/bolt). Set LLVM_BOLT to use another `llvm-bolt` than Debian's.
#
# On x86-64, the program requires the microarchitecture level in X86_64_LEVEL: v2, v3 (the default) or v4
# (https://gitlab.com/x86-psABIs/x86-64-ABI). So does the training on this machine.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(rustc --print host-tuple)
built=$target/$host/release
dist=$target/dist
processor=
if [[ $host == x86_64-* ]]; then
  level=${X86_64_LEVEL:-v3}
  [[ $level == v[234] ]] || { echo "error: X86_64_LEVEL must be v2, v3 or v4, found $level" >&2; exit 1; }
  # GNU ld records the level, which LLD cannot. On an older processor, glibc then refuses to start the program, instead
  # of letting it crash at its first unknown instruction.
  processor="-Ctarget-cpu=x86-64-$level -Clinker-features=-lld -Clink-arg=-Wl,-z,x86-64-$level"
fi
rustup component add llvm-tools
deploy/dev/setup.sh release
bolt=$(command -v "${LLVM_BOLT:-/usr/lib/llvm-22/bin/llvm-bolt}") \
  || { echo "error: LLVM_BOLT must name an llvm-bolt program, found ${LLVM_BOLT:-nothing}" >&2; exit 1; }
export CARGO_PROFILE_RELEASE_LTO=fat
flags=${RUSTFLAGS:-}
unset RUSTFLAGS
for setting in $(deploy/dev/rocksdb.sh "$target"); do export "${setting?}"; done
flags="$processor ${RUSTFLAGS:-} $flags"

# With `--target`, the flags do not apply to build scripts and macros.
build() {
  RUSTFLAGS="$flags $1" cargo build --locked --release --workspace --target "$host" "${@:2}"
}

# Runs the load on the program $1. If that is instrumented, its processes leave their profiles in $work.
train() {
  (cd "$work" && BINARY_UNDER_TEST=$1 LLVM_PROFILE_FILE=$work/%p.profraw exec "$built/loadtest" train) &
  local load=$!
  wait "$load"
  # The load generator shares crates with the node, but uses them in other ways.
  rm "$work/$load.profraw"
}

# Without LTO, which is slow and only runs after the counters are inserted. Turning it off in Cargo's profile instead
# would change the names of all functions, and the real build would find none of them in the recorded profile.
build "-Cprofile-generate -Cdebuginfo=0 -Clto=off -Clinker-plugin-lto=no" --bin orchestra --bin loadtest
inputs=$(cat "$built/orchestra" "$built/loadtest" deploy/release.sh | sha256sum)
if [ -f "$dist/orchestra" ] && [ "$inputs" = "$(cat "$dist/inputs" 2>/dev/null)" ]; then
  echo "$dist/orchestra is up to date"
  exit
fi
mkdir -p "$dist"
rm -f "$dist"/{inputs,orchestra}
work=$(mktemp -d "$dist/train.XXXXXX")
trap 'rm -rf "$work"' EXIT

train "$built/orchestra"
for profile in "$work"/*.profraw; do
  [ -s "$profile" ] || { echo "error: a node of the training load did not write its profile" >&2; exit 1; }
done
tools=$(rustc --print sysroot)/lib/rustlib/$host/bin
"$tools/llvm-profdata" merge --output "$dist/orchestra.profdata" "$work"/*.profraw
# Without `-pgso=false`, whatever the load did not reach would be optimized for size. BOLT needs the relocations.
build "-Cprofile-use=$dist/orchestra.profdata -Cllvm-args=-pgso=false -Clink-arg=-Wl,--emit-relocs" --bin orchestra

# Skips the public functions of AWS-LC: some are assembly with tables between their instructions.
rewrite() {
  "$bolt" "$built/orchestra" -skip-funcs='aws_lc_.*' "$@"
}

rewrite -o "$work/orchestra" -instrument -instrumentation-file="$work/layout" -instrumentation-file-append-pid
train "$work/orchestra"
"$(dirname "$(realpath "$bolt")")/merge-fdata" -o "$dist/orchestra.fdata" "$work"/layout.*.fdata
rewrite -o "$work/orchestra" -data="$dist/orchestra.fdata" -update-debug-sections \
  -reorder-blocks=ext-tsp -reorder-functions=cdsort -split-functions -split-all-cold -split-eh
# Checks that the rewritten program serves the load.
train "$work/orchestra"
mv "$work/orchestra" "$dist/orchestra"
echo "$inputs" > "$dist/inputs"
echo "built $dist/orchestra"
