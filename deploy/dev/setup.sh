#!/usr/bin/env bash
# Installs missing build dependencies. An argument adds more: `testing` for the tests, `browser` for the dashboard
# tests, `peers` for the comparison with Restate, `release` for the binary to ship, `python` for tools from PyPI,
# `lint` for shellcheck. Does nothing if everything is installed.
# `generate`, `dist` and `dist-test` add what those targets need, and `ci` rsync.
set -euo pipefail

missing=()
command -v g++ >/dev/null || missing+=(g++)
command -v ccache >/dev/null || missing+=(ccache)
command -v curl >/dev/null || missing+=(curl)
# Match the file names that bindgen looks for. `libclang-cpp.so`, from other LLVM packages, is a different library.
compgen -G '/usr/lib/llvm-*/lib/libclang.so*' >/dev/null \
  || compgen -G '/usr/lib/llvm-*/lib/libclang-[0-9]*.so*' >/dev/null \
  || compgen -G '/usr/lib/*/libclang.so*' >/dev/null \
  || compgen -G '/usr/lib/*/libclang-[0-9]*.so*' >/dev/null \
  || [ -n "${LIBCLANG_PATH:-}" ] || missing+=(libclang-dev)
if [ "${1:-}" = testing ]; then
  # For nodes with a wrong clock.
  compgen -G '/usr/lib*/*/faketime/libfaketimeMT.so*' >/dev/null \
    || compgen -G '/usr/lib*/faketime/libfaketimeMT.so*' >/dev/null || missing+=(libfaketime)
  # To observe system calls.
  command -v strace >/dev/null || missing+=(strace)
  # To scrape a node, and to test the exported rules.
  command -v promtool >/dev/null && command -v prometheus >/dev/null || missing+=(prometheus)
  # Redis, without a service that runs all the time.
  command -v redis-check-rdb >/dev/null && command -v redis-cli >/dev/null || missing+=(redis-tools)
  # For networks of their own.
  command -v ip >/dev/null || missing+=(iproute2)
fi
if [ "${1:-}" = testing ] || [ "${1:-}" = python ]; then
  python3 -c 'import venv, ensurepip' 2>/dev/null || missing+=(python3-venv)
fi
if [ "${1:-}" = ci ]; then
  command -v rsync >/dev/null || missing+=(rsync)
fi
if [[ ${1:-} =~ ^(ci|generate)$ ]] && ! command -v micromamba >/dev/null; then
  echo "error: this needs programs from conda-forge: install micromamba, then run it again" >&2
  exit 1
fi
# Debian's Node.js is too old.
if [[ ${1:-} =~ ^(testing|lint|generate|browser|dist|dist-test|peers)$ ]]; then
  node=$(node --print 'parseInt(process.versions.node)' 2>/dev/null) || node=0
  if [ "$node" -lt 26 ]; then
    echo "error: this needs Node.js 26 or later: install it from nodejs.org or conda-forge, then run this again" >&2
    exit 1
  fi
fi
if [ "${1:-}" = lint ] || [ "${1:-}" = generate ]; then
  command -v shellcheck >/dev/null || missing+=(shellcheck)
fi
if [ "${1:-}" = browser ]; then
  [ -x "${CHROMIUM:-/usr/bin/chromium}" ] || missing+=(chromium)
  # The pictures of the dashboard look the same on every machine.
  [ -z "${SCREENSHOTS:-}" ] || [ -d /usr/share/fonts/opentype/inter ] || missing+=(fonts-inter)
fi
if [ "${1:-}" = dist ] || [ "${1:-}" = dist-test ]; then
  command -v dpkg-shlibdeps >/dev/null || missing+=(dpkg-dev)
  python3 -c 'import venv, ensurepip' 2>/dev/null || missing+=(python3-venv)
fi
if [ "${1:-}" = dist-test ]; then
  command -v ip >/dev/null || missing+=(iproute2)
  command -v qemu-x86_64 >/dev/null || missing+=(qemu-user)
  command -v systemd-analyze >/dev/null || missing+=(systemd)
fi
if [ "${1:-}" = peers ]; then
  command -v ip >/dev/null || missing+=(iproute2)
fi
if [ "${1:-}" = release ] && [ -z "${LLVM_BOLT:-}" ]; then
  [ -x /usr/lib/llvm-22/bin/llvm-bolt ] || missing+=(bolt-22)
  [ -f /usr/lib/llvm-22/lib/libbolt_rt_instr.a ] || missing+=(libbolt-22-dev)
fi
[ ${#missing[@]} -eq 0 ] && exit 0

echo "installing ${missing[*]}"
if ! command -v apt-get >/dev/null; then
  echo "error: install ${missing[*]} with this system's package manager, then run this again" >&2
  exit 1
fi
as_root=()
[ "$(id -u)" -eq 0 ] || as_root=(sudo)
"${as_root[@]}" apt-get update -qq
"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
