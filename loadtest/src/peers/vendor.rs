//! A model vendor in OpenAI's wire format. It shares the processors with the system under test, so it looks only at the
//! end of a request. It has threads of its own, so that its processor time can be told from that of a handler.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Bytes,
    extract::DefaultBodyLimit,
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse as _, Response},
    routing::post,
    serve::ListenerExt as _,
};
use serde::Deserialize as _;
use testkit::Authority;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
    time::Instant,
};
use tokio_rustls::TlsAcceptor;

use super::{
    events,
    tls::{self, TlsListener},
    work::{self, REMARKS, RESULT_BYTES, TURNS, Workload},
};
use crate::{cpu, edge::raise_open_file_limit};

/// Enough for the latest remark and result with their escapes, and the tools that follow them.
const TAIL_BYTES: usize = 2 * RESULT_BYTES;
const THREAD_NAME: &str = "vendor";
/// Within this time, a node with the default `flush_seconds` has begun a flush.
const FLUSH_TIME: Duration = Duration::from_secs(31);
const HOLD_POLL: Duration = Duration::from_millis(250);

/// A running vendor. Dropping it closes its connections.
pub(crate) struct Vendor {
    pub(crate) base_url: String,
    /// If it uses TLS: the certificate that its clients have to trust, in PEM.
    pub(crate) authority: Option<PathBuf>,
    model: Arc<Model>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    _certificates: tempfile::TempDir,
}

impl Vendor {
    pub(crate) fn start(workload: Workload) -> anyhow::Result<Self> {
        // Each node may have a connection for each client.
        raise_open_file_limit()?;
        let certificates = tempfile::tempdir()?;
        let (scheme, authority, acceptor) = if workload.is_streamed() {
            let authority = Authority::new(certificates.path())?;
            ("https", Some(authority.ca_path()), Some(tls::acceptor(&authority, certificates.path())?))
        } else {
            ("http", None, None)
        };
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let base_url = format!("{scheme}://{}/v1", listener.local_addr()?);
        let model = Arc::new(Model::new(workload));
        let runtime = Builder::new_multi_thread().thread_name(THREAD_NAME).enable_all().build()?;
        runtime.spawn(serve(listener, acceptor, Arc::clone(&model)));
        Ok(Self { base_url, authority, model, runtime: Some(runtime), _certificates: certificates })
    }

    pub(crate) fn workload(&self) -> Workload {
        self.model.workload
    }

    /// The steps so far. Sessions that start together also end in waves, so counting those would be less exact.
    pub(crate) fn steps(&self) -> usize {
        self.model.steps()
    }

    /// Sets whether the answers of slow sessions wait for a flush. At first they do not.
    pub(crate) fn hold_slow_sessions(&self, is_holding: bool) {
        self.model.is_holding.store(is_holding, Ordering::Relaxed);
    }

    /// The processor time of the vendors that are running in this process.
    pub(crate) fn cpu_seconds() -> anyhow::Result<f64> {
        cpu::thread_seconds(std::process::id(), THREAD_NAME)
    }
}

impl Drop for Vendor {
    fn drop(&mut self) {
        // A plain drop would wait for the threads, which a task must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn serve(
    listener: std::net::TcpListener,
    acceptor: Option<TlsAcceptor>,
    model: Arc<Model>,
) -> std::io::Result<()> {
    let answer = move |request: Bytes| Arc::clone(&model).answer(request);
    let routes: Router =
        Router::new().route("/v1/chat/completions", post(answer)).layer(DefaultBodyLimit::disable());
    let listener = TcpListener::from_std(listener)?.tap_io(set_nodelay);
    match acceptor {
        Some(acceptor) => axum::serve(TlsListener::new(listener, acceptor), routes).await,
        None => axum::serve(listener, routes).await,
    }
}

fn set_nodelay(stream: &mut TcpStream) {
    // If the stream is already closed, reading it fails.
    let _ = stream.set_nodelay(true);
}

/// What the connections share.
struct Model {
    workload: Workload,
    steps: AtomicUsize,
    is_holding: AtomicBool,
}

impl Model {
    fn new(workload: Workload) -> Self {
        Self { workload, steps: AtomicUsize::new(0), is_holding: AtomicBool::new(false) }
    }

    fn steps(&self) -> usize {
        self.steps.load(Ordering::Relaxed)
    }

    async fn answer(self: Arc<Self>, request: Bytes) -> Response {
        let Some((session, page)) = latest_page(self.workload, &request) else {
            return (StatusCode::BAD_REQUEST, "the conversation is incomplete or altered").into_response();
        };
        // Every model call but the first also shows that a tool call has ended.
        self.steps.fetch_add(if page == 0 { 1 } else { 2 }, Ordering::Relaxed);
        let next = if page + 1 == self.workload.turns() { TURNS } else { page + 1 };
        if next == TURNS && work::is_slow(session) {
            self.hold().await;
        }
        let body = events::body(self.workload, session, next, request.len());
        ([(CONTENT_TYPE, "text/event-stream")], body).into_response()
    }

    /// The steps whose values make a node flush its state.
    fn steps_per_flush(&self) -> usize {
        let bytes = usize::try_from(storage::flush_bytes()).unwrap_or(usize::MAX);
        bytes.div_ceil(self.workload.session_bytes()) * self.workload.steps()
    }

    /// Waits until a node must have flushed. Counting steps keeps as many sessions waiting on a slow system as on a
    /// fast one.
    async fn hold(&self) {
        let (steps, deadline) = (self.steps() + self.steps_per_flush(), Instant::now() + FLUSH_TIME);
        while self.is_holding.load(Ordering::Relaxed) && self.steps() < steps && Instant::now() < deadline {
            tokio::time::sleep(HOLD_POLL).await;
        }
    }
}

/// The session and page of a request's last message. `None` unless that is intact, as is the remark before it, and the
/// request is long enough for all earlier pages.
fn latest_page(workload: Workload, request: &[u8]) -> Option<(usize, usize)> {
    let tail = std::str::from_utf8(&request[request.len().saturating_sub(TAIL_BYTES)..]).ok()?;
    let (before, (session, page)) = last_text(tail)?;
    if page > 0 && workload.is_streamed() && last_text(before)?.1 != (session, REMARKS + page) {
        return None;
    }
    (page < workload.turns() && request.len() > page * RESULT_BYTES).then_some((session, page))
}

/// What precedes the last text in a piece of JSON, and the session and page of that text, if it is intact.
fn last_text(json: &str) -> Option<(&str, (usize, usize))> {
    let (before, numbers) = json.rsplit_once('#')?.0.rsplit_once("\"#")?;
    let (session, page) = numbers.split_once('.')?;
    let (session, page): (usize, usize) = (session.parse().ok()?, page.parse().ok()?);
    let text = String::deserialize(&mut serde_json::Deserializer::from_str(&json[before.len()..])).ok()?;
    (text == work::text(session, page)).then_some((before, (session, page)))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use tokio::time::timeout;

    use super::*;

    /// The texts of these pages of a session, as JSON.
    fn request(session: usize, pages: impl IntoIterator<Item = usize>) -> String {
        pages.into_iter().map(|page| work::text(session, page)).collect::<Value>().to_string()
    }

    #[test]
    fn shortened_or_altered_conversations_are_refused() {
        let whole = request(7, 0..=3);
        assert_eq!(latest_page(Workload::Agent, whole.as_bytes()), Some((7, 3)));
        let (last, foreign) = (request(7, [3]), whole.replace("#7.3#", "#8.3#"));
        for wrong in [last, whole.replace("\\n", " "), foreign, String::new()] {
            assert_eq!(latest_page(Workload::Agent, wrong.as_bytes()), None);
        }
    }

    #[test]
    fn a_streamed_remark_has_to_come_back_whole() {
        let whole = request(7, [0, REMARKS + 1, 1]);
        assert_eq!(latest_page(Workload::Streamed, whole.as_bytes()), Some((7, 1)));
        for wrong in [request(7, [0, 1]), whole.replace("#7.1001#", "#7.1001#again")] {
            assert_eq!(latest_page(Workload::Streamed, wrong.as_bytes()), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_answer_of_a_slow_session_waits_for_the_steps_or_the_time_of_a_flush() {
        let model = Arc::new(Model::new(Workload::Agent));
        model.is_holding.store(true, Ordering::Relaxed);
        let ask = |session: usize| tokio::spawn(Arc::clone(&model).answer(request(session, 0..TURNS).into()));
        let (slow, moment) = ((0..10).find(|session| work::is_slow(*session)).unwrap(), 2 * HOLD_POLL);
        assert_eq!(timeout(moment, ask(slow + 1)).await.unwrap().unwrap().status(), StatusCode::OK);

        let mut held = ask(slow);
        assert!(timeout(FLUSH_TIME / 2, &mut held).await.is_err());
        model.steps.fetch_add(model.steps_per_flush(), Ordering::Relaxed);
        assert_eq!(timeout(moment, held).await.unwrap().unwrap().status(), StatusCode::OK);
        assert_eq!(timeout(FLUSH_TIME + moment, ask(slow)).await.unwrap().unwrap().status(), StatusCode::OK);
    }
}
