#!/usr/bin/env bash
# Puts a Redis with vector sets into the target directory for the tests: the installed one, or one from conda-forge if
# that is older than release 8, as Debian's is.
set -euo pipefail
cd "$(dirname "$0")/../.."
directory=$(realpath -m "${CARGO_TARGET_DIR:-target}")/redis
[ -x "$directory/bin/redis-server" ] && exit 0
if redis-server --version 2>/dev/null | grep -qE ' v=([89]|[1-9][0-9])\.'; then
  mkdir -p "$directory/bin"
  ln -sf "$(command -v redis-server)" "$directory/bin/redis-server"
elif command -v micromamba >/dev/null; then
  echo "installing Redis 8 from conda-forge"
  micromamba create --yes --quiet --prefix "$directory" --channel conda-forge redis-server=8 >/dev/null
else
  echo "error: install Redis 8 or micromamba, then run this again" >&2
  exit 1
fi
