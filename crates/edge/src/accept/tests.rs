//! Connections in memory, with clients that stop reading.

use std::{convert::Infallible, future::pending, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    routing::get,
};
use futures_util::stream;
use hyper::{
    Request,
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::watch,
    time::sleep,
};

use super::{Gate, Socket, gate::TEST_LIMITS, serve_connection};

const LARGE: usize = 4 << 20;
const LONG: Duration = Duration::from_secs(3 * TEST_LIMITS.idle_seconds);

impl Socket for DuplexStream {
    fn local(&self) -> Option<SocketAddr> {
        None
    }

    fn peer(&self) -> Option<SocketAddr> {
        None
    }
}

struct Server {
    gate: Arc<Gate>,
    /// The buffer of the response at `/large`.
    large: Bytes,
    _stop: watch::Sender<bool>,
}

impl Server {
    fn connect() -> (Self, DuplexStream) {
        let (gate, large) = (Gate::new("http", TEST_LIMITS), Bytes::from(vec![b'x'; LARGE]));
        let once = Arc::new(parking_lot::Mutex::new(large.clone()));
        let idle = async || Body::from_stream(stream::once(pending::<Result<Bytes, Infallible>>()));
        let routes = Router::new()
            .route("/large", get(move || std::future::ready(std::mem::take(&mut *once.lock()))))
            .route("/idle", get(idle));
        let ((client, server), (stop, stopping)) = (tokio::io::duplex(64 << 10), watch::channel(false));
        let from = SocketAddr::from(([127, 0, 0, 1], 1));
        tokio::spawn(serve_connection(server, from, gate.admit(from.ip()).unwrap(), routes, stopping));
        (Self { gate, large, _stop: stop }, client)
    }

    /// Whether the connection is open, and whether the large response is in memory.
    fn state(&self) -> (bool, bool) {
        (self.gate.open() == 1, !self.large.is_unique())
    }
}

async fn request(client: &mut DuplexStream, path: &str) {
    let head = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
}

async fn call(client: &mut SendRequest<Body>, path: &str) -> Incoming {
    let request = Request::get(format!("http://a{path}")).body(Body::empty()).unwrap();
    client.send_request(request).await.unwrap().into_body()
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_stalls_is_closed_and_a_slow_one_is_served() {
    let (server, mut client) = Server::connect();
    request(&mut client, "/large").await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(server.state(), (true, true));
    sleep(LONG).await;
    assert_eq!(server.state(), (false, false));

    let (_server, mut client) = Server::connect();
    request(&mut client, "/large").await;
    let (mut buffer, mut read) = (vec![0; 32 << 10], 0);
    while let len @ 1.. = client.read(&mut buffer).await.unwrap() {
        read += len;
        sleep(Duration::from_secs(1)).await;
    }
    assert!(read > LARGE, "{read}");
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_flow_control_holds_up_ends_without_harm_to_an_idle_one() {
    let (server, io) = Server::connect();
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let (mut client, connection) =
        builder.initial_stream_window_size(65_535).handshake(TokioIo::new(io)).await.unwrap();
    tokio::spawn(connection);
    let (idle, large) = (call(&mut client, "/idle").await, call(&mut client, "/large").await);
    sleep(LONG).await;
    assert_eq!(server.state(), (true, false));
    drop(idle);
    sleep(LONG).await;
    assert_eq!(server.state(), (false, false));
    assert!(to_bytes(Body::new(large), usize::MAX).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_url_that_is_too_long_is_refused_with_its_limit() {
    for (len, status) in [(65_534, "404"), (65_535, "414")] {
        let (_server, mut client) = Server::connect();
        request(&mut client, &"/".repeat(len)).await;
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(head[9..].starts_with(status), "{head}");
        assert!(head.contains(&format!("content-length: {}", body.len())), "{response}");
        assert_eq!(body.contains("the URL exceeds the limit of 65534 bytes"), status == "414", "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_outlives_a_refusal_that_came_before_a_small_body() {
    let (_server, mut client) = Server::connect();
    client.write_all(b"POST /none HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    client.write_all(b"{}").await.unwrap();
    request(&mut client, "/none").await;
    let mut responses = String::new();
    client.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 404").count(), 2, "{responses}");
}
