#!/usr/bin/env bash
# Tests the samples for nginx, HAProxy and nftables with Debian's programs. BINARY: the program. Arguments go to
# unittest. The packages are only unpacked into the target directory, because installing them would start services.
set -euo pipefail
export BINARY
BINARY=$(realpath "${BINARY:?the orchestra program}")
cd "$(dirname "$0")/../.."
root=$(realpath -m "${CARGO_TARGET_DIR:-target}")/balancers
wanted=(nginx haproxy nftables iproute2)
if [ "$(cat "$root/installed" 2>/dev/null)" != "${wanted[*]}" ]; then
  echo "unpacking ${wanted[*]}"
  as_root=()
  [ "$(id -u)" -eq 0 ] || as_root=(sudo)
  "${as_root[@]}" apt-get update -qq
  mapfile -t libraries < <(apt-get install --simulate --no-install-recommends "${wanted[@]}" |
    awk '$1 == "Inst" && $2 ~ /^lib/ { print $2 }')
  rm -rf "$root"
  mkdir -p "$root/packages"
  (cd "$root/packages" && apt-get download -qq -o "APT::Sandbox::User=$(id -un)" "${wanted[@]}" "${libraries[@]}")
  for package in "$root"/packages/*.deb; do dpkg-deb --extract "$package" "$root"; done
  echo "${wanted[*]}" >"$root/installed"
fi
tools=$(deploy/dev/python.sh balancers grpcio==1.86.1 protobuf==7.37.1)
triplet=$(uname -m)-linux-gnu
PATH="$root/usr/sbin:$root/usr/bin:$root/bin:$PATH" LD_LIBRARY_PATH="$root/usr/lib/$triplet:$root/lib/$triplet" \
  PYTHONPATH=crates/testkit/python "$tools/python" -B -m unittest discover --verbose -s deploy/balancer-test "$@"
