#!/usr/bin/env bash
# Builds every package from one program, into `packages` in the target directory. docs/install.md says how to install them.
# PROGRAM: a finished program of this checkout, which is packed as it is. By default, makes a plain release build.
# BASE: a Debian image to use instead of making one with debootstrap. DEBIAN_MIRROR: the mirror for debootstrap.
# DEBFULLNAME, DEBEMAIL: the maintainer of the .deb.
set -euo pipefail
given=${PROGRAM:+$(realpath -e "$PROGRAM")}
cd "$(dirname "$0")/../.."
umask 022
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
machine=$(uname -m)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
fail() { echo "error: $*" >&2; exit 1; }
[ "$(id -u)" -eq 0 ] || fail "building the image needs root"
mkdir -p "$target"
work=$(mktemp -d "$target/packages.XXXXXX")
trap 'rm -rf "$work"' EXIT
# The tree is what the tarball contains, and the other packages take their files from it.
tree=$work/orchestra-$version out=$work/out
program=$tree/orchestra
mkdir "$tree" "$out"

compile() (
  # RocksDB is compiled for the processor features that Rust is told of, and AWS-LC chooses its code at run time. So
  # without flags, nothing needs more than the first x86-64. An empty RUSTFLAGS also overrides Cargo's configuration.
  unset CARGO_ENCODED_RUSTFLAGS CFLAGS CXXFLAGS
  export RUSTFLAGS=
  for setting in $(deploy/dev/rocksdb.sh "$target"); do export "${setting?}"; done
  cargo build --locked --release --workspace --bin orchestra
  # Keeps the names of functions, for backtraces and profiles.
  strip --strip-debug -o "$program" "$target/release/orchestra"
)

check_program() {
  local found level
  found=$("$program" --version) || fail "${given:-the program} does not run on this machine"
  [ "$found" = "orchestra $version" ] || fail "PROGRAM must be orchestra $version, like this checkout, found $found"
  level=$(deploy/dist/level.sh "$program")
  [ "$level" = baseline ] || echo "warning: the program needs x86-64-$level, which no package can declare" >&2
}

# Copies the files of an SDK, so that building it leaves the checkout as it is.
stage_sdk() {
  mkdir "$work/$1"
  (cd "crates/sdk/$1" && git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$work/$1")
  cp LICENSE "$work/$1"
}

if [ -n "$given" ]; then install -m 755 "$given" "$program"; else compile; fi
check_program

echo "--- the bill of materials and the tarball"
python3 -B deploy/dist/sbom.py "$program" "$out/orchestra-$version.cdx.json" "$tree/LICENSE-THIRD-PARTY"
mkdir "$tree/completions"
"$program" completions bash >"$tree/completions/orchestra.bash"
"$program" completions fish >"$tree/completions/orchestra.fish"
"$program" completions zsh >"$tree/completions/_orchestra"
cp -r LICENSE deploy/{node.toml,world.toml,systemd} "$tree"
tar --create --gzip --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
  --file "$out/orchestra-$version-linux-$machine.tar.gz" --directory "$work" "orchestra-$version"

echo "--- the Debian package"
deploy/dist/deb.sh "$tree" "$version" "$out"

echo "--- the Python SDK, and the wheel with the program"
python=$(deploy/dev/python.sh dist build==1.6.1 hatchling==1.33.0)
stage_sdk python
"$python/python" -m build --no-isolation --outdir "$out" "$work/python" >/dev/null
sdk=$out/orchestra_durable_sdk-$version-py3-none-any.whl
[ -f "$sdk" ] || fail "the version in crates/sdk/python/pyproject.toml must be $version"
python3 -B deploy/dist/pack_wheel.py "$tree" "$sdk" "$out"

echo "--- the TypeScript SDK"
stage_sdk typescript
(cd "$work/typescript" && npm ci --silent --ignore-scripts && npm pack --silent --pack-destination "$out" >/dev/null)
[ -f "$out/orchestra-sdk-$version.tgz" ] || fail "the version in crates/sdk/typescript/package.json must be $version"

echo "--- the image and the chart"
NOTICES=$tree/LICENSE-THIRD-PARTY deploy/dist/image.sh "$program" "orchestra:$version" \
  "$out/orchestra-$version-image-$machine.tar"
tools=$(deploy/dist/tools.sh)
"$tools/helm" package deploy/helm/orchestra --destination "$out" >"$work/log" 2>&1 || fail "$(cat "$work/log")"
[ -f "$out/orchestra-$version.tgz" ] || fail "the version in deploy/helm/orchestra/Chart.yaml must be $version"

(cd "$out" && sha256sum -- *) >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" "$out"
rm -rf "$target/packages"
mv "$out" "$target/packages"
echo "built in $target/packages:"
(cd "$target/packages" && du -h -- *)
