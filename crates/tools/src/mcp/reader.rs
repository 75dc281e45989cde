//! Reads a server's messages from a response, and the result of a tool only as fast as there is memory for it.

use std::{borrow::Cow, sync::Arc};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use headroom::Intake;
use offload::offload;
use parking_lot::Mutex;
use providers::EventParser;
use reqwest::Response;
use rmcp::{
    model::{RequestId, ServerJsonRpcMessage},
    transport::streamable_http_client::SseError,
};
use serde_json::{Value, json};
use sse_stream::Sse;

use super::{
    errors::{TOO_LARGE, UNAVAILABLE},
    list,
    tickets::Room,
};
use crate::{body, error::Error};

/// Maximum size of a message that is not the result of a tool, in bytes.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

pub(super) type Events = BoxStream<'static, Result<Sse, SseError>>;

/// What a response answers.
pub(super) enum Question {
    /// Whether the server speaks the newest protocol.
    Discovery,
    Handshake,
    List,
    Call(Room),
    Other,
}

/// Reads one response, and the streams that resume it.
pub(super) struct Reader {
    /// `None` if no request waits for the response.
    pub(super) id: Option<RequestId>,
    pub(super) question: Question,
    /// The id after which the library resumes the stream.
    last_event: Mutex<Option<String>>,
}

impl Reader {
    pub(super) fn new(id: Option<RequestId>, question: Question) -> Self {
        Self { id, question, last_event: Mutex::default() }
    }

    /// Whether it reads the result of a call for which somebody waits.
    pub(super) fn is_awaited(&self) -> bool {
        matches!(&self.question, Question::Call(room) if room.intake.strong_count() > 0)
    }

    /// Whether its stream has got as far as this event.
    pub(super) fn is_at(&self, event: &str) -> bool {
        self.last_event.lock().as_deref() == Some(event)
    }

    /// The message that is the whole body of a response.
    pub(super) async fn message(&self, mut response: Response) -> Result<ServerJsonRpcMessage, Error> {
        let intake = self.intake()?;
        let json = body::read(&mut response, intake.as_deref(), self.bytes_max(), UNAVAILABLE).await?;
        body::expect_json(intake.as_deref(), &json).await?;
        let json = self.mended(&json).map_or(json, String::into_bytes);
        offload(json.len(), || serde_json::from_slice(&json)).map_err(|error| {
            Error::transient(
                UNAVAILABLE,
                format!("the MCP server's response is no JSON-RPC message: {error}"),
            )
        })
    }

    pub(super) fn events(self: Arc<Self>, response: Response) -> Events {
        let parser = EventParser::with_limit(self.bytes_max());
        let pieces = stream::unfold(Some((self, response, parser)), |state| async move {
            let (reader, mut response, mut parser) = state?;
            let piece = match response.chunk().await {
                Ok(piece) => piece?,
                Err(error) => return Some((vec![Err(SseError::Body(error.without_url().into()))], None)),
            };
            let parsed = reader.parse(&mut parser, &piece).await;
            Some(match parsed {
                Ok(events) => (events.into_iter().map(Ok).collect(), Some((reader, response, parser))),
                Err(error) => (vec![reader.refusal(error)], None),
            })
        });
        pieces.flat_map(stream::iter).boxed()
    }

    /// The events that a piece completes, and then where the stream can be resumed.
    async fn parse(&self, parser: &mut EventParser, piece: &[u8]) -> Result<Vec<Sse>, Error> {
        let intake = self.intake()?;
        if let Some(intake) = &intake {
            intake.arriving(parser.buffered() + piece.len()).await;
        }
        let completed =
            parser.push(piece).map_err(|error| Error::permanent("output_too_large", error.to_string()))?;
        let mut events = Vec::new();
        for event in completed {
            body::expect_json(intake.as_deref(), event.data.as_bytes()).await?;
            let data = self.mended(event.data.as_bytes()).unwrap_or(event.data);
            events.push(Sse::default().event(event.name).data(data));
        }
        let (id, retry) = parser.take_resumption();
        if id.is_some() {
            self.last_event.lock().clone_from(&id);
        }
        events.push(Sse { id, retry, ..Sse::default() });
        Ok(events)
    }

    /// A message as the library can read it; `None` if it needs no change.
    ///
    /// The library drops one with half a character, as of a text that was cut in JavaScript. And only from a page of
    /// tools without slips does it learn which arguments to repeat in headers.
    fn mended(&self, json: &[u8]) -> Option<String> {
        offload(json.len(), || {
            let json = providers::mended_json(str::from_utf8(json).ok()?);
            if matches!(self.question, Question::List) {
                let mut message: Value = serde_json::from_str(&json).ok()?;
                list::mend(message.get_mut("result")?);
                return Some(message.to_string());
            }
            if let Cow::Owned(json) = json { Some(json) } else { None }
        })
    }

    /// A JSON-RPC error that ends the request. After a failure of its stream, the library would ask for that again.
    fn refusal(&self, error: Error) -> Result<Sse, SseError> {
        let Some(id) = &self.id else { return Err(SseError::Body(error.into())) };
        let message =
            json!({"jsonrpc": "2.0", "id": id, "error": {"code": TOO_LARGE.0, "message": error.message}});
        Ok(Sse::default().data(message.to_string()))
    }

    fn intake(&self) -> Result<Option<Arc<Intake>>, Error> {
        let Question::Call(room) = &self.question else { return Ok(None) };
        let abandoned = || Error::permanent("timeout", "nobody waits for the result any more");
        room.intake.upgrade().map(Some).ok_or_else(abandoned)
    }

    fn bytes_max(&self) -> usize {
        if let Question::Call(room) = &self.question { room.bytes_max } else { MESSAGE_BYTES_MAX }
    }
}
