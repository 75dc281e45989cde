#!/usr/bin/env bash
# Tokio 1.54.1 (crates.io): a file gets 2,000 bytes with `write_all`, then `sync_all`, and has room for only 1,024.
# One would expect one of the calls to fail, as with `std::fs`. But both succeed, and the file is short: the write runs
# in the background, and `sync_all` waits for it but keeps its error for a later write or flush. So a RocksDB table or a
# Raft snapshot that is downloaded this way can be truncated although it was "synced".
# Seen: "write_all Ok(()), sync_all Ok(()), 1024 bytes, flush Err(FileTooLarge)".
# Fails if that changes. Needs rustup and the crates.io registry. Takes a few seconds.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "synced"
version = "0.0.0"
edition = "2024"

[dependencies]
tokio = { version = "=1.54.1", features = ["fs", "io-util", "rt"] }

[workspace]
TOML
cat > src/main.rs <<'RUST'
use tokio::io::AsyncWriteExt as _;

fn main() -> std::io::Result<()> {
    tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        let mut file = tokio::fs::File::create("table").await?;
        let written = file.write_all(&[7; 2_000]).await;
        let synced = file.sync_all().await;
        let len = std::fs::metadata("table")?.len();
        let flushed = file.flush().await.map_err(|error| error.kind());
        println!("write_all {written:?}, sync_all {synced:?}, {len} bytes, flush {flushed:?}");
        Ok(())
    })
}
RUST
RUSTFLAGS='' cargo +1.95.0 build --quiet --target-dir "$work/target"
# A limit on the size of files stands in for a full disk, which would need root.
found=$(trap '' XFSZ; ulimit -f 1; target/debug/synced)
expected='write_all Ok(()), sync_all Ok(()), 1024 bytes, flush Err(FileTooLarge)'
echo "$found"
[ "$found" = "$expected" ] || { echo "it has changed; expected: $expected"; exit 1; }
