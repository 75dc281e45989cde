#!/usr/bin/env bash
# h2 0.4.20 (crates.io), the HTTP/2 below tonic and hyper: 50 messages are queued on a stream before the connection runs.
# One would expect a transport with vectored writes, such as Tokio's TcpStream, to need the fewest writes. But there,
# every DATA frame of 256 bytes or more takes a write of its own, whereas a transport without vectored writes gets the
# same frames in one. So a gRPC response that grows by a byte can cost a system call and a packet more.
# Seen: "vectored, 255 bytes: 1", "vectored, 256 bytes: 50", "plain, 256 bytes: 1".
# Fails if that changes. Needs rustup and the crates.io registry. Takes half a minute.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "writes"
version = "0.0.0"
edition = "2024"

[dependencies]
h2 = "=0.4.20"
http = "=1.5.0"
tokio = { version = "=1.54.1", features = ["io-util"] }

[workspace]
TOML
cat > src/main.rs <<'RUST'
use std::{
    cell::Cell,
    io::{IoSlice, Result},
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
};

struct Counter<'a> {
    vectored: bool,
    writes: &'a Cell<usize>,
}

impl tokio::io::AsyncWrite for Counter<'_> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }
    fn poll_write_vectored(self: Pin<&mut Self>, _: &mut Context, parts: &[IoSlice]) -> Poll<Result<usize>> {
        self.writes.set(self.writes.get() + 1);
        Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
    }
    fn is_write_vectored(&self) -> bool {
        self.vectored
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn main() {
    let context = &mut Context::from_waker(Waker::noop());
    for (name, vectored, len) in [("vectored", true, 255), ("vectored", true, 256), ("plain", false, 256)] {
        let (writes, (incoming, _peer)) = (Cell::new(0), tokio::io::duplex(1));
        let io = tokio::io::join(incoming, Counter { vectored, writes: &writes });
        let Poll::Ready(Ok((mut client, mut connection))) = pin!(h2::client::handshake(io)).poll(context) else {
            panic!("no handshake")
        };
        let request = http::Request::post("http://localhost/").body(()).unwrap();
        let (_response, mut stream) = client.send_request(request, false).unwrap();
        assert!(Pin::new(&mut connection).poll(context).is_pending());
        writes.set(0);
        for _ in 0..50 {
            stream.send_data(vec![0; len].into(), false).unwrap();
        }
        assert!(Pin::new(&mut connection).poll(context).is_pending());
        println!("{name}, {len} bytes: {}", writes.get());
    }
}
RUST
found=$(RUSTFLAGS='' cargo +1.95.0 run --quiet --target-dir "$work/target")
expected='vectored, 255 bytes: 1
vectored, 256 bytes: 50
plain, 256 bytes: 1'
echo "$found"
[ "$found" = "$expected" ] || { echo "it has changed; expected: $expected"; exit 1; }
