#!/usr/bin/env bash
# Builds the `orchestra` to ship, with profile-guided optimization, as `dist/orchestra` in the target directory. It
# takes two release builds: an instrumented one runs the load of `loadtest train`, and its profile guides the second.
# See https://doc.rust-lang.org/rustc/profile-guided-optimization.html.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(rustc --print host-tuple)
built=$target/$host/release
dist=$target/dist
rustup component add llvm-tools
flags=${RUSTFLAGS:-}
unset RUSTFLAGS
for setting in $(deploy/dev/rocksdb.sh "$target"); do export "${setting?}"; done
flags="${RUSTFLAGS:-} $flags"

# With `--target`, the flags do not apply to build scripts and macros.
build() {
  RUSTFLAGS="$flags $1" cargo build --locked --release --workspace --target "$host" "${@:2}"
}

build "-Cprofile-generate -Cdebuginfo=0" --bin orchestra --bin loadtest
inputs=$(cat "$built/orchestra" "$built/loadtest" deploy/release.sh | sha256sum)
if [ -f "$dist/orchestra" ] && [ "$inputs" = "$(cat "$dist/inputs" 2>/dev/null)" ]; then
  echo "$dist/orchestra is up to date"
  exit
fi
mkdir -p "$dist"
rm -f "$dist"/{inputs,orchestra}
work=$(mktemp -d "$dist/train.XXXXXX")
trap 'rm -rf "$work"' EXIT
(cd "$work" && BINARY_UNDER_TEST=$built/orchestra LLVM_PROFILE_FILE=$work/%p.profraw exec "$built/loadtest" train) &
load=$!
wait "$load"
# The load generator shares crates with the node, but uses them in other ways.
rm "$work/$load.profraw"
for profile in "$work"/*.profraw; do
  [ -s "$profile" ] || { echo "error: a node of the training load did not write its profile" >&2; exit 1; }
done
tools=$(rustc --print sysroot)/lib/rustlib/$host/bin
"$tools/llvm-profdata" merge --output "$dist/orchestra.profdata" "$work"/*.profraw

# Without `-pgso=false`, whatever the load did not reach would be optimized for size.
build "-Cprofile-use=$dist/orchestra.profdata -Cllvm-args=-pgso=false" --bin orchestra
cp "$built/orchestra" "$dist/orchestra"
echo "$inputs" > "$dist/inputs"
echo "built $dist/orchestra"
