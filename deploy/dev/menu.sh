# shellcheck shell=bash
# Shared by the scripts behind `make suite`, `make chaos` and `make bench`. Each is one `case`, whose arms have their
# description after `##`.
script=$(realpath "$0")
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

build() { make --no-print-directory build; }

# Lists the arms of the script, and fails if a name was given.
list_names() {
  [ -z "$1" ] || echo "error: there is no NAME=$1; choose one of these:"
  sed -nE 's/^  ([a-z0-9-]+)\) ## (.*)/\1\t\2/p' "$script" | expand -t 14
  [ -z "$1" ]
}

# Links the RocksDB library of a dev build, if there is one.
build_optimized() {
  local settings
  deploy/dev/setup.sh
  read -ra settings <<<"$(deploy/dev/rocksdb.sh "$target")"
  env "${settings[@]}" cargo build --locked --release --workspace --bins
}
