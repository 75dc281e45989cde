#!/usr/bin/env bash
# Installs programs from conda-forge into the target directory, unless it has them, and prints their directory:
# `tools.sh` for buildah, podman, crun and helm, or `tools.sh NAME PACKAGE=VERSION...` for others.
set -euo pipefail
cd "$(dirname "$0")/../.."
[ $# -gt 0 ] || set -- containers buildah=1.43.0 podman=5.8.2 crun=1.27 kubernetes-helm=4.2.0
into=$(realpath -m "${CARGO_TARGET_DIR:-target}")/$1
shift
mkdir -p "$(dirname "$into")"
exec 9>"$into.lock"
flock 9
if [ "$(cat "$into/installed" 2>/dev/null)" != "$*" ]; then
  command -v micromamba >/dev/null || { echo "error: install micromamba, then run this again" >&2; exit 1; }
  echo "installing $*" >&2
  rm -rf "$into"
  micromamba create --yes --quiet --prefix "$into" --channel conda-forge "$@" >&2
  echo "$*" >"$into/installed"
fi
echo "$into/bin"
