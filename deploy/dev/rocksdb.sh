#!/usr/bin/env bash
# Prints the settings with which a release build links the RocksDB library of the dev build in the target directory $1,
# or nothing if there is none of the locked version. Its objects are the same.
set -euo pipefail
cd "$(dirname "$0")/../.."
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock)
# The newest first: earlier builds may have had other options.
ls -t "$1"/debug/build/librocksdb-sys/*/run/stdout 2>/dev/null | while read -r output; do
  library=${output%/run/stdout}/out/librocksdb.a
  if [ -f "$library" ] && grep -q "/librocksdb-sys-$version\$" "$output"; then
    echo "ROCKSDB_LIB_DIR=$(realpath "$(dirname "$library")") ROCKSDB_STATIC=1 RUSTFLAGS=-Clink-arg=-lstdc++"
    exit
  fi
done || true
