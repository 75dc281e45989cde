#!/usr/bin/env bash
# Installs Cargo plugins into the target directory, unless it has them, and prints the directory of their programs:
# `cargo-tools.sh NAME CRATE@VERSION...`. They come prebuilt from conda-forge if micromamba can get them, and are
# compiled otherwise.
set -euo pipefail
cd "$(dirname "$0")/../.."
into=$(realpath -m "${CARGO_TARGET_DIR:-target}")/environments/${1:?a name for the environment}
tools=("${@:2}")
download() {
  command -v micromamba >/dev/null \
    && micromamba create --yes --quiet --prefix "$into" --override-channels --channel conda-forge "${tools[@]/@/==}"
}
if [ "$(cat "$into/installed" 2>/dev/null)" != "${tools[*]}" ]; then
  echo "installing ${tools[*]}"
  rm -rf "$into"
  if ! download; then
    echo "compiling them (several minutes, once)"
    cargo install --quiet --locked --force --root "$into" --target-dir "$into/build" "${tools[@]}"
    rm -rf "$into/build"
  fi
  echo "${tools[*]}" >"$into/installed"
fi >&2
echo "$into/bin"
