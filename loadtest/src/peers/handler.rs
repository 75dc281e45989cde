//! Restate's handler, which has the agent's loop and runs in this process. Each call is in `ctx.run`.
//!
//! It does no more than the work needs: it serializes each message once, and parses a stream at its end, into types
//! that skip all other fields.

use std::net::SocketAddr;

use anyhow::{Context as _, bail};
use reqwest::{RequestBuilder, header::CONTENT_TYPE};
use restate_sdk::prelude::{
    Context, ContextSideEffects as _, Endpoint, HandlerError, HttpServer, Json, RunFuture as _,
    TerminalError, service,
};
use serde_json::{Value, json};
use tokio::{net::TcpSocket, sync::oneshot};

use super::{
    vendor::Vendor,
    work::{self, TURNS},
};

pub(super) const JSON: &str = "application/json";

/// A running handler. Dropping it stops it.
pub(super) struct Handler {
    pub(super) address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

impl Handler {
    pub(super) fn start(vendor: &Vendor) -> anyhow::Result<Self> {
        // The SDK's server leaves Nagle's algorithm on. Its connections inherit this option from the listener.
        let socket = TcpSocket::new_v4()?;
        socket.set_nodelay(true)?;
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
        let listener = socket.listen(1_024)?;
        let address = listener.local_addr()?;
        let (stop, stopped) = oneshot::channel::<()>();
        let server = HttpServer::new(Endpoint::builder().bind(Reader::new(vendor)?).build());
        tokio::spawn(server.serve_with_cancel(listener, async {
            // Also stops when the sender is dropped.
            let _ = stopped.await;
        }));
        Ok(Self { address, _stop: stop })
    }
}

/// The benchmarked service. It sends the vendor the same requests as Orchestra.
struct Reader {
    http: reqwest::Client,
    url: String,
    /// The end of a request, after its last message.
    tail: String,
}

#[service]
impl Reader {
    #[handler]
    async fn answer(&self, context: Context<'_>, input: Json<Value>) -> Result<String, HandlerError> {
        let mut conversation = Conversation::new(input.0["question"].as_str().unwrap_or_default())?;
        for _ in 0..TURNS {
            let request = self.request(&conversation);
            let model = || async move { without_retry(ask(request).await).map(Json) };
            let reply: Json<Reply> = context.run(model).name("model").await?;
            let Reply { text, call } = reply.0;
            let Some(call) = call else { return Ok(text) };
            let arguments = call.function.arguments.clone();
            let tool = || async move { without_retry(read(&arguments)) };
            let result: String = context.run(tool).name("read").await?;
            conversation.add_turn(&text, &call, &result)?;
        }
        Err(TerminalError::new("the model has not answered").into())
    }
}

impl Reader {
    fn new(vendor: &Vendor) -> anyhow::Result<Self> {
        let tools = json!([{"type": "function", "function": work::tool()}]);
        let authority = vendor.authority.as_ref().map(std::fs::read).transpose()?;
        Ok(Self {
            http: testkit::client(None, authority.as_deref())?.no_proxy().build()?,
            url: format!("{}/chat/completions", vendor.base_url),
            tail: format!(r#"],"tools":{tools},"stream":true,"stream_options":{{"include_usage":true}}}}"#),
        })
    }

    fn request(&self, conversation: &Conversation) -> RequestBuilder {
        let body = [conversation.0.as_slice(), self.tail.as_bytes()].concat();
        self.http.post(&self.url).header(CONTENT_TYPE, JSON).body(body)
    }
}

/// A request, up to the end of its last message.
struct Conversation(Vec<u8>);

#[derive(serde::Serialize)]
#[serde(tag = "role", rename_all = "lowercase")]
enum Message<'a> {
    User { content: &'a str },
    Assistant { content: Option<&'a str>, tool_calls: [&'a Call; 1] },
    Tool { tool_call_id: &'a str, content: &'a str },
}

impl Conversation {
    fn new(question: &str) -> serde_json::Result<Self> {
        let mut request = br#"{"model":"m","messages":["#.to_vec();
        serde_json::to_writer(&mut request, &Message::User { content: question })?;
        Ok(Self(request))
    }

    fn add_turn(&mut self, text: &str, call: &Call, result: &str) -> serde_json::Result<()> {
        for message in [
            Message::Assistant { content: (!text.is_empty()).then_some(text), tool_calls: [call] },
            Message::Tool { tool_call_id: &call.id, content: result },
        ] {
            self.0.push(b',');
            serde_json::to_writer(&mut self.0, &message)?;
        }
        Ok(())
    }
}

/// The model's message, as the journal keeps it.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Reply {
    text: String,
    call: Option<Call>,
}

/// A tool call, or a piece of one.
#[derive(Default, serde::Serialize, serde::Deserialize)]
#[serde(default, tag = "type", rename = "function")]
struct Call {
    id: String,
    function: Function,
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
struct Function {
    name: String,
    arguments: String,
}

#[derive(serde::Deserialize)]
struct Chunk {
    choices: Vec<Choice>,
}

#[derive(serde::Deserialize)]
struct Choice {
    delta: Delta,
}

#[derive(serde::Deserialize)]
struct Delta {
    content: Option<String>,
    #[serde(default)]
    tool_calls: Vec<Call>,
}

/// Restate would retry any but a terminal error until the client gives up, and hide its cause.
fn without_retry<T>(result: anyhow::Result<T>) -> Result<T, HandlerError> {
    result.map_err(|error| TerminalError::new(format!("{error:#}")).into())
}

/// Calls the model.
async fn ask(request: RequestBuilder) -> anyhow::Result<Reply> {
    let events = request.send().await?.error_for_status()?.bytes().await?;
    join_deltas(std::str::from_utf8(&events)?)
}

fn join_deltas(events: &str) -> anyhow::Result<Reply> {
    let mut reply = Reply::default();
    for data in events.lines().filter_map(|line| line.strip_prefix("data: ")) {
        if data == "[DONE]" {
            return Ok(reply);
        }
        for Choice { delta } in serde_json::from_str::<Chunk>(data)?.choices {
            reply.text.push_str(delta.content.as_deref().unwrap_or_default());
            for piece in delta.tool_calls {
                let call = reply.call.get_or_insert_default();
                call.id.push_str(&piece.id);
                call.function.name.push_str(&piece.function.name);
                call.function.arguments.push_str(&piece.function.arguments);
            }
        }
    }
    bail!("the stream has ended early")
}

fn read(arguments: &str) -> anyhow::Result<String> {
    work::read(&serde_json::from_str(arguments)?).with_context(|| format!("{arguments} names no page"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::work::Workload;

    #[tokio::test]
    async fn the_handler_reads_the_vendors_streams_and_sends_them_back() {
        for workload in [Workload::Agent, Workload::Streamed] {
            let vendor = Vendor::start(workload).unwrap();
            let reader = Reader::new(&vendor).unwrap();
            let mut conversation = Conversation::new(&work::text(7, 0)).unwrap();
            let answer = loop {
                let Reply { text, call } = ask(reader.request(&conversation)).await.unwrap();
                let Some(call) = call else { break text };
                conversation.add_turn(&text, &call, &read(&call.function.arguments).unwrap()).unwrap();
            };
            assert_eq!((answer, vendor.steps()), (work::text(7, TURNS), workload.steps()));

            let request = reader.request(&conversation).build().unwrap();
            let sent: Value = serde_json::from_slice(request.body().unwrap().as_bytes().unwrap()).unwrap();
            let function = json!({"name": "read", "arguments": r#"{"document":7,"page":1}"#});
            let call = json!({"type": "function", "id": "call_1", "function": function});
            assert_eq!(sent["messages"][1]["tool_calls"][0], call);
        }
    }
}
