//! A vendor in OpenAI's wire format, whose script sees each request and decides when each token leaves.

use std::{convert::Infallible, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::DefaultBodyLimit,
    http::header::CONTENT_TYPE,
    routing::post,
    serve::ListenerExt as _,
};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

/// A part of an answer. One that has no `End`, `Finish` or `Call` breaks off.
#[derive(Debug, Clone)]
pub enum Piece {
    /// A token.
    Text(String),
    /// The end of a text.
    End,
    /// The tokens that the call is billed for, whether or not the answer goes on.
    Billed {
        /// The tokens of the request.
        tokens_in: u64,
        /// The tokens of the answer.
        tokens_out: u64,
    },
    /// The end of a text whose tokens `Billed` has reported.
    Finish,
    /// A call of a tool, which ends the answer.
    Call {
        /// Its number within the conversation.
        number: usize,
        /// The name of the tool.
        tool: &'static str,
        /// Its arguments.
        arguments: Value,
    },
}

impl Piece {
    fn into_events(self) -> String {
        let chunk = |delta: Value, reason: Option<&str>| {
            let choice = json!({"index": 0, "delta": delta, "finish_reason": reason});
            format!("data: {}\n\n", json!({"object": "chat.completion.chunk", "choices": [choice]}))
        };
        let bill = |tokens_in: u64, tokens_out: u64| {
            let usage = json!({"prompt_tokens": tokens_in, "completion_tokens": tokens_out});
            format!("data: {}\n\n", json!({"choices": [], "usage": usage}))
        };
        let end = |reason: &str| format!("{}{}data: [DONE]\n\n", chunk(json!({}), Some(reason)), bill(1, 1));
        match self {
            Self::Text(text) => chunk(json!({"role": "assistant", "content": text}), None),
            Self::End => end("stop"),
            Self::Billed { tokens_in, tokens_out } => bill(tokens_in, tokens_out),
            Self::Finish => format!("{}data: [DONE]\n\n", chunk(json!({}), Some("stop"))),
            Self::Call { number, tool, arguments } => {
                let call = json!({"index": 0, "id": format!("call_{number}"), "type": "function",
                    "function": {"name": tool, "arguments": arguments.to_string()}});
                let called = chunk(json!({"role": "assistant", "tool_calls": [call]}), None);
                format!("{called}{}", end("tool_calls"))
            }
        }
    }
}

/// A running vendor. It accepts no further connections once it is dropped.
#[derive(Debug)]
pub struct ScriptedVendor {
    address: SocketAddr,
    _server: JoinSet<std::io::Result<()>>,
}

impl ScriptedVendor {
    /// The model, as the roles of a node name it.
    pub const MODEL: &str = "scripted/m";

    /// Starts a vendor. `script` gets the body of each request, and may block.
    ///
    /// # Errors
    ///
    /// The address cannot be bound.
    pub async fn start(
        address: SocketAddr,
        script: impl Fn(&Value) -> BoxStream<'static, Piece> + Send + Sync + 'static,
    ) -> anyhow::Result<Self> {
        let script = Arc::new(script);
        let answer = move |body: Bytes| {
            let script = Arc::clone(&script);
            async move {
                let run = move || script(&serde_json::from_slice::<Value>(&body).unwrap_or_default());
                let pieces =
                    tokio::task::spawn_blocking(run).await.unwrap_or_else(|_| stream::empty().boxed());
                let events = pieces.map(Piece::into_events).map(Ok::<_, Infallible>);
                ([(CONTENT_TYPE, "text/event-stream")], Body::from_stream(events))
            }
        };
        let routes: Router =
            Router::new().route("/v1/chat/completions", post(answer)).layer(DefaultBodyLimit::disable());
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let listener = listener.tap_io(|stream| {
            // If the stream is already closed, reading it fails.
            let _ = stream.set_nodelay(true);
        });
        let mut server = JoinSet::new();
        server.spawn(async move { axum::serve(listener, routes).await });
        Ok(Self { address, _server: server })
    }

    /// Its table in the configuration of a node. Further settings of the provider may follow.
    #[must_use]
    pub fn provider(&self) -> String {
        format!(
            "[providers.scripted]\nwire = \"openai\"\nbase_url = \"http://{}/v1/\"\nsimulated = true\n",
            self.address
        )
    }

    /// Like [`ScriptedVendor::provider`], after a table that makes it the model of all roles.
    #[must_use]
    pub fn config(&self) -> String {
        format!("[roles]\ndefault = [{:?}]\n{}", Self::MODEL, self.provider())
    }
}
