#!/usr/bin/env bash
# rocksdb 0.24.0 with librocksdb-sys 0.17.3+10.4.2 (crates.io), on Linux: `set_bytes_per_sync(1 MiB)` is documented to
# write table files back while they grow. The option is accepted and stored in the OPTIONS file, but has no effect: the
# crate's build script does not define ROCKSDB_RANGESYNC_PRESENT, so the call to `sync_file_range` is compiled out, and
# a table reaches the disk with one sync at its end. The build script of librocksdb-sys 0.19.0 defines it.
# Seen, for a table of 16 MiB: "bytes_per_sync=1048576", "sync_file_range: 0", "fdatasync: 1".
# Fails if that changes. Needs rustup, g++, libclang, strace, and the crates.io registry. Takes five minutes.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "paced"
version = "0.0.0"
edition = "2024"

[dependencies]
librocksdb-sys = { version = "=0.17.3", default-features = false }
rocksdb = { version = "=0.24.0", default-features = false, features = ["bindgen-runtime"] }

[profile.dev]
debug = false

[workspace]
TOML
cat > src/main.rs <<'RUST'
fn main() {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_bytes_per_sync(1 << 20);
    let db = rocksdb::DB::open(&options, "db").unwrap();
    for key in 0..4096u32 {
        db.put(key.to_be_bytes(), [7; 4096]).unwrap();
    }
    db.flush().unwrap();
}
RUST
# Only to save time: compiles 20 files at once, with the options that the crate has chosen.
cat > compiler <<'SH'
#!/usr/bin/env bash
if [[ ${!#} == rocksdb/*.cc ]]; then
  files=$(grep -v build_version rocksdb_lib_sources.txt | sed 's|^ *|rocksdb/|' | xargs -n 20)
  others=$(grep "^${!#} " <<< "$files") || exec g++ "${@:1:$#-1}" -x c++ /dev/null
  for other in ${others#* }; do set -- -include "$other" "$@"; done
fi
exec g++ "$@"
SH
chmod +x compiler
CXX=$work/compiler CXXFLAGS='' cargo +1.95.0 build --quiet --target-dir "$work/target"
strace --follow-forks --decode-fds=path --trace=sync_file_range,fdatasync --output calls target/debug/paced
found=$(
  grep -hoE -m 1 '\bbytes_per_sync=[0-9]+' db/OPTIONS-* | sort -u
  for call in sync_file_range fdatasync; do echo "$call: $(grep -c "$call(.*\.sst>" calls)"; done
)
expected='bytes_per_sync=1048576
sync_file_range: 0
fdatasync: 1'
echo "$found"
[ "$found" = "$expected" ] || { echo "it has changed; expected: $expected"; exit 1; }
