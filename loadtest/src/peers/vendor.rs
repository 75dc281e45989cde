//! A model vendor in OpenAI's wire format that answers at once. It shares the processors with the system under test, so
//! it looks only at the end of a request, and sends its whole stream in one piece.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{
    Router,
    body::Bytes,
    extract::DefaultBodyLimit,
    http::{StatusCode, header::CONTENT_TYPE},
    response::IntoResponse as _,
    routing::post,
    serve::ListenerExt as _,
};
use tokio::{net::TcpListener, task::JoinSet};

use super::work::{self, RESULT_BYTES, TURNS};

/// Enough for the latest result and the tools that follow it.
const TAIL_BYTES: usize = RESULT_BYTES + 1_024;

/// A running vendor. It accepts no further connections once it is dropped.
pub(crate) struct Vendor {
    pub(crate) base_url: String,
    steps: Arc<AtomicUsize>,
    _server: JoinSet<std::io::Result<()>>,
}

impl Vendor {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let steps = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&steps);
        let answer = move |body: Bytes| {
            let response = match latest_page(&body) {
                Some((session, page)) => {
                    // Every model call but the first also shows that a tool call has ended.
                    counted.fetch_add(if page == 0 { 1 } else { 2 }, Ordering::Relaxed);
                    ([(CONTENT_TYPE, "text/event-stream")], events(session, page + 1, body.len()))
                        .into_response()
                }
                None => {
                    (StatusCode::BAD_REQUEST, "the conversation is incomplete or altered").into_response()
                }
            };
            std::future::ready(response)
        };
        let routes: Router =
            Router::new().route("/v1/chat/completions", post(answer)).layer(DefaultBodyLimit::disable());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let base_url = format!("http://{}/v1", listener.local_addr()?);
        let listener = listener.tap_io(|stream| {
            // If the stream is already closed, reading it fails.
            let _ = stream.set_nodelay(true);
        });
        let mut server = JoinSet::new();
        server.spawn(async move { axum::serve(listener, routes).await });
        Ok(Self { base_url, steps, _server: server })
    }

    /// The steps so far. Sessions that start together also end in waves, so counting those would be less exact.
    pub(crate) fn steps(&self) -> usize {
        self.steps.load(Ordering::Relaxed)
    }
}

/// The session and page of a request's last message, if that is intact and the request long enough for all before it.
fn latest_page(body: &[u8]) -> Option<(usize, usize)> {
    let tail = std::str::from_utf8(&body[body.len().saturating_sub(TAIL_BYTES)..]).ok()?;
    let mut parts = tail.rsplit('#');
    let (words, (session, page)) = (parts.next()?, parts.next()?.split_once('.')?);
    let (session, page): (usize, usize) = (session.parse().ok()?, page.parse().ok()?);
    let is_whole = page < TURNS && body.len() > page * RESULT_BYTES;
    (is_whole && words.starts_with(work::words(session, page))).then_some((session, page))
}

/// The stream that asks for a page, or has the answer.
fn events(session: usize, page: usize, request_bytes: usize) -> String {
    let (delta, reason) = if page == TURNS {
        (format!(r#""content":"{}""#, work::text(session, page)), "stop")
    } else {
        let function =
            format!(r#"{{"name":"read","arguments":"{{\"document\":{session},\"page\":{page}}}"}}"#);
        let call = format!(r#"{{"index":0,"id":"call_{page}","type":"function","function":{function}}}"#);
        (format!(r#""tool_calls":[{call}]"#), "tool_calls")
    };
    let choice =
        format!(r#"{{"index":0,"delta":{{"role":"assistant",{delta}}},"finish_reason":"{reason}"}}"#);
    let usage = format!(r#"{{"prompt_tokens":{},"completion_tokens":20}}"#, request_bytes / 4);
    format!("data: {{\"choices\":[{choice}],\"usage\":{usage}}}\n\ndata: [DONE]\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortened_or_altered_conversations_are_refused() {
        let whole: String = (0..=3).map(|page| work::text(7, page)).collect();
        assert_eq!(latest_page(whole.as_bytes()), Some((7, 3)));
        let (last, foreign) = (work::text(7, 3), whole.replace("#7.3#", "#8.3#"));
        for wrong in [last.as_str(), &whole[..whole.len() - 1], foreign.as_str(), ""] {
            assert_eq!(latest_page(wrong.as_bytes()), None);
        }
    }
}
