#!/usr/bin/env bash
# tonic 0.14.9 (crates.io): a client sends two messages of an upload, and then cancels the call. One would expect the
# handler to get an error or to be dropped. Instead its request stream ends as if the client had finished, so a handler
# that commits at the end of the stream commits a partial upload. An upload needs a closing message of its own.
# Seen: "finished: 2 messages, then Ok(None)", "canceled: 2 messages, then Ok(None)".
# Fails if that changes. Needs rustup and the crates.io registry. Takes a minute.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "upload"
version = "0.0.0"
edition = "2024"

[dependencies]
h2 = "=0.4.20"
http = "=1.5.0"
hyper = "=1.12.0"
tokio = { version = "=1.54.1", features = ["macros", "rt", "sync"] }
tonic = { version = "=0.14.9", default-features = false, features = ["server"] }
tonic-prost = "=0.14.9"
tower = { version = "=0.5.3", features = ["util"] }

[workspace]
TOML
cat > src/main.rs <<'RUST'
use std::{convert::Infallible, error::Error};

use tokio::{net::TcpStream, sync::mpsc};
use tonic::{
    Request, Response, Streaming,
    body::Body,
    server::Grpc,
    transport::{Server, server::TcpIncoming},
};
use tonic_prost::ProstCodec;
use tower::service_fn;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let (report, mut reads) = mpsc::unbounded_channel();
    let upload = service_fn(move |mut request: Request<Streaming<()>>| {
        let report = report.clone();
        async move {
            for _ in 0..3 {
                report.send(request.get_mut().message().await).unwrap();
            }
            Ok(Response::new(()))
        }
    });
    let service = service_fn(move |request: http::Request<Body>| {
        let (mut grpc, upload) = (Grpc::new(ProstCodec::<(), ()>::default()), upload.clone());
        async move { Ok::<_, Infallible>(grpc.client_streaming(upload, request).await) }
    });
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?;
    let address = incoming.local_addr()?;
    tokio::spawn(Server::builder().serve_with_incoming(service, incoming));

    let (client, connection) = h2::client::handshake(TcpStream::connect(address).await?).await?;
    tokio::spawn(connection);
    for ending in ["finished", "canceled"] {
        let head = http::Request::post(format!("http://{address}/test.Service/Upload"));
        let head = head.header("content-type", "application/grpc").header("te", "trailers").body(())?;
        let (_response, mut body) = client.clone().ready().await?.send_request(head, false)?;
        for _ in 0..2 {
            // An empty message: the compression flag and a length of zero.
            body.send_data(vec![0; 5].into(), false)?;
            assert_eq!(reads.recv().await.unwrap()?, Some(()));
        }
        match ending {
            "finished" => body.send_data(Vec::new().into(), true)?,
            _ => body.send_reset(h2::Reason::CANCEL),
        }
        println!("{ending}: 2 messages, then {:?}", reads.recv().await.unwrap());
    }
    Ok(())
}
RUST
RUSTFLAGS='' cargo +1.95.0 build --quiet --target-dir target
seen=$(timeout 30 target/debug/upload)
echo "$seen"
[ "$seen" = $'finished: 2 messages, then Ok(None)\ncanceled: 2 messages, then Ok(None)' ]
