#!/usr/bin/env bash
# Prints the path of a tar file with a minimal Debian, which it makes with debootstrap in the target directory unless
# that has one younger than a week: images must not ship old packages. Needs root. DEBIAN_MIRROR: another mirror.
set -euo pipefail
cd "$(dirname "$0")/../.."
suite=trixie
into=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debian
mkdir -p "$into"
exec 9>"$into/lock"
flock 9
if [ -z "$(find "$into" -maxdepth 1 -name "$suite.tar" -mtime -7)" ]; then
  [ "$(id -u)" -eq 0 ] || { echo "error: debootstrap needs root" >&2; exit 1; }
  if ! command -v debootstrap >/dev/null; then
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends debootstrap >/dev/null
  fi
  echo "making a Debian $suite with debootstrap" >&2
  root=$into/root
  rm -rf --one-file-system "$root"
  # In a namespace of their own, the mounts of debootstrap end with it, even if it is killed.
  unshare --mount debootstrap --variant=minbase "$suite" "$root" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >"$into/log" 2>&1 \
    || { tail "$into/log" >&2; exit 1; }
  rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/* "$root"/usr/share/{info,locale,man}/*
  # These are copies from this machine.
  : >"$root/etc/hostname"
  : >"$root/etc/resolv.conf"
  tar --create --numeric-owner --file "$into/new.tar" --directory "$root" .
  mv "$into/new.tar" "$into/$suite.tar"
  rm -rf --one-file-system "$root"
fi
echo "$into/$suite.tar"
