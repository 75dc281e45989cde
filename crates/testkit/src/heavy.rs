//! Legal loads that would take more than a GiB from a node that did not bound its memory.

use std::{cell::RefCell, convert::Infallible, sync::Arc, time::Duration};

use anyhow::{bail, ensure};
use axum::{
    Router,
    body::{Body, Bytes},
    routing::post,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use parking_lot::Mutex;
use reqwest::{Client, header::CONTENT_TYPE};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet, time::Instant};

use crate::{Piece, REFUSAL_PAUSE, ScriptedVendor, SendAdmitted as _, StartAnswer, free_address};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// Number of clients that upload, or stall, at once.
const CLIENTS: usize = 80;

/// A kind of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heavy {
    /// One session asks 256 questions about a PDF of 3 MiB.
    Questions,
    /// 400 sessions each ask about a PDF of their own, of 1.5 MiB.
    Files,
    /// 20 sessions make 250 small calls each.
    Calls,
    /// One session fetches 160 documents of 6 MiB.
    Documents,
    /// 80 clients each start a session with 10 MiB.
    Uploads,
    /// 80 clients of the MCP server never read a result of 6 MiB.
    Readers,
}

impl Heavy {
    /// Every kind.
    pub const ALL: [Self; 6] =
        [Self::Questions, Self::Files, Self::Calls, Self::Documents, Self::Uploads, Self::Readers];
    /// The name of the workflow of every load.
    pub const WORKFLOW: &str = "heavy";

    fn workflow(self, site: &str) -> Value {
        let map = |step: Value| {
            let map = json!({"items": "input.items", "parallel": 256, "steps": [step]});
            json!({"id": "each", "map": map})
        };
        let agent = json!({"role": "default", "prompt": "Question {{ item }}", "files": "input.files"});
        let ask = json!({"id": "ask", "agent": agent});
        let fetch = json!({"id": "fetch", "http": {"post": format!("{site}/document"), "json": "{}"}});
        let end = |value: &str| json!({"id": "end", "value": value});
        let steps = match self {
            Self::Questions | Self::Files | Self::Calls => json!([map(ask), end("1")]),
            Self::Documents => json!([map(fetch), end("1")]),
            Self::Uploads => json!([end("1")]),
            Self::Readers => {
                let steps = [fetch, end("steps.fetch.output.body")];
                return json!({"name": Self::WORKFLOW, "expose": ["mcp"], "steps": steps});
            }
        };
        json!({"name": Self::WORKFLOW, "steps": steps})
    }

    /// The bodies of its starts, each made when it is needed.
    fn starts(self) -> Box<dyn Iterator<Item = Bytes>> {
        let start =
            |input: Value| Bytes::from(json!({"workflow": Self::WORKFLOW, "input": input}).to_string());
        let about = move |items: u32, pdf_bytes: Option<usize>| {
            // The header has 9 bytes, so its base64 has no padding.
            let pdf = |bytes| {
                let content = STANDARD.encode("%PDF-1.7\n") + &noise(bytes / 3 * 4);
                json!({"media_type": "application/pdf", "name": "report.pdf", "base64": content})
            };
            start(json!({"items": Vec::from_iter(0..items), "files": Vec::from_iter(pdf_bytes.map(pdf))}))
        };
        let (sessions, items, pdf_bytes) = match self {
            Self::Questions => (1, 256, Some(3 * MIB)),
            Self::Files => (400, 1, Some(1_536 * KIB)),
            Self::Calls => (20, 250, None),
            Self::Documents => (1, 160, None),
            // One value for all, so that they arrive at the same moment.
            Self::Uploads => return Box::new(std::iter::repeat_n(start(noise(10 * MIB).into()), CLIENTS)),
            Self::Readers => return Box::new(std::iter::empty()),
        };
        Box::new((0..sessions).map(move |_| about(items, pdf_bytes)))
    }
}

/// Base64 that cannot be compressed. `len` is a multiple of 4.
fn noise(len: usize) -> String {
    let mut bytes = vec![0; len / 4 * 3];
    assert!(aws_lc_rs::rand::fill(&mut bytes).is_ok(), "the system has no random numbers");
    STANDARD.encode(bytes)
}

/// The vendor and the site with documents that heavy loads need, on loopback. Both can hold their answers back.
#[derive(Debug)]
pub struct HeavyLoads {
    vendor: ScriptedVendor,
    site: String,
    held_until: Arc<Mutex<Instant>>,
    _server: JoinSet<std::io::Result<()>>,
}

impl HeavyLoads {
    /// Starts both.
    ///
    /// # Errors
    ///
    /// No address can be bound.
    pub async fn start() -> anyhow::Result<Self> {
        let held_until = Arc::new(Mutex::new(Instant::now()));
        let held = Arc::clone(&held_until);
        let released = move || stream::once(tokio::time::sleep_until(*held.lock()));
        let answered = released.clone();
        let script = move |_: &Value| {
            answered().flat_map(|()| stream::iter([Piece::Text("Yes.".into()), Piece::End])).boxed()
        };
        let vendor = ScriptedVendor::start(free_address()?, script).await?;
        // Only the last byte is held back, so that all downloads are in the node at once.
        let document = Bytes::from(noise(6 * MIB));
        let serve = move |_: Bytes| {
            let parts = stream::iter([document.clone()]).chain(released().map(|()| Bytes::from_static(b".")));
            std::future::ready((
                [(CONTENT_TYPE, "text/plain")],
                Body::from_stream(parts.map(Ok::<_, Infallible>)),
            ))
        };
        let routes: Router = Router::new().route("/document", post(serve));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (site, mut server) = (format!("http://{}", listener.local_addr()?), JoinSet::new());
        server.spawn(async move { axum::serve(listener, routes).await });
        Ok(Self { vendor, site, held_until, _server: server })
    }

    /// The configuration of a node that can reach both, and otherwise has the program's defaults.
    #[must_use]
    pub fn config(&self) -> String {
        format!(
            "[node]\nshards = 0\n[tools.allow]\nhosts = [{:?}]\n\
             [tools.private]\n\"127.0.0.1\" = [\"127.0.0.1/32\"]\n{}",
            self.site,
            self.vendor.config()
        )
    }

    /// Puts a load on the node at `url`, while the vendor and the site hold their answers back for `hold`. Returns when
    /// all its starts are accepted, which takes any time. Each id is in `accepted` from the moment it is known.
    ///
    /// # Errors
    ///
    /// The node refuses a request for another reason than overload.
    pub async fn run(
        &self,
        load: Heavy,
        (http, url): (&Client, &str),
        hold: Duration,
        accepted: &RefCell<Vec<String>>,
    ) -> anyhow::Result<()> {
        let applied = http.post(format!("{url}/v1/workflows")).json(&load.workflow(&self.site));
        let applied = applied.send_admitted().await?;
        ensure!(applied.status().is_success(), "apply the workflow of {load:?}: {}", applied.text().await?);
        *self.held_until.lock() = Instant::now() + hold;
        if load == Heavy::Readers {
            return stall(http, url, 3 * hold).await;
        }
        let start = async |(number, body): (usize, Bytes)| loop {
            let request = http.post(format!("{url}/v1/sessions")).header(CONTENT_TYPE, "application/json");
            let request = request.header("idempotency-key", format!("{load:?}-{number}")).body(body.clone());
            match StartAnswer::of(request).await? {
                StartAnswer::Accepted(id) => {
                    accepted.borrow_mut().push(id);
                    return Ok(());
                }
                StartAnswer::WritesStopped => bail!("the node has stopped writes"),
                StartAnswer::Overloaded | StartAnswer::Unknown(_) => {
                    tokio::time::sleep(10 * REFUSAL_PAUSE).await
                }
            }
        };
        stream::iter(load.starts().enumerate()).map(start).buffer_unordered(CLIENTS).try_collect().await
    }
}

/// Asks many times for the result of one session, and leaves all responses unread for `span`.
async fn stall(http: &Client, url: &str, span: Duration) -> anyhow::Result<()> {
    let params = json!({"name": Heavy::WORKFLOW, "arguments": {}});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let until = Instant::now() + span;
    let ask = |_| {
        let request = http.post(format!("{url}/mcp")).header("idempotency-key", "readers").json(&call);
        // A node may keep some readers waiting for as long as the others stall.
        tokio::time::timeout_at(until, request.send_admitted())
    };
    let unread = join_all((0..CLIENTS).map(ask)).await;
    let is_served = unread.iter().flatten().flatten().any(|response| response.status().is_success());
    ensure!(is_served, "no reader was served: {:?}", unread.first());
    tokio::time::sleep_until(until).await;
    drop(unread);
    Ok(())
}
