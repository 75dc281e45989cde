//! Reads the results of tools over HTTP only as fast as there is memory for them.
//!
//! The library reads a whole response before its caller learns anything about it. So the calls of tools are sent and
//! resumed from here, and all other messages by the library.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use headroom::Intake;
use parking_lot::Mutex;
use providers::EventParser;
use reqwest::{
    Client, RequestBuilder, Response, StatusCode,
    header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER},
};
use rmcp::{
    model::{ClientJsonRpcMessage, ClientRequest, JsonRpcMessage, RequestId, ServerJsonRpcMessage},
    transport::{
        common::http_header::{
            EVENT_STREAM_MIME_TYPE, HEADER_LAST_EVENT_ID, HEADER_SESSION_ID, JSON_MIME_TYPE,
        },
        streamable_http_client::{
            HttpStatusError, SseError, StreamableHttpClient, StreamableHttpError, StreamableHttpPostResponse,
            StreamableHttpResponseLimits,
        },
    },
};
use serde_json::json;
use sse_stream::Sse;

use super::errors::TOO_LARGE;
use crate::{
    body::{self, ERROR_BYTES_MAX},
    error::Error,
};

/// The field of a call's `_meta` that has the number of its [`Ticket`]. It is removed before the call is sent.
pub(super) const TICKET: &str = "orchestra/ticket";

type Headers = HashMap<HeaderName, HeaderValue>;
type Failure = StreamableHttpError<reqwest::Error>;
type Events = BoxStream<'static, Result<Sse, SseError>>;

/// The memory of the calls in flight, by the numbers of their tickets. The library may keep a stream after its call has
/// ended, and that must not keep the memory.
#[derive(Default)]
pub(crate) struct Tickets(Mutex<(u64, HashMap<u64, Weak<Intake>>)>);

/// Lets the transport find the memory of a call, until it is dropped.
pub(crate) struct Ticket<'a> {
    tickets: &'a Tickets,
    pub(crate) number: u64,
}

impl Tickets {
    pub(crate) fn issue(&self, intake: &Arc<Intake>) -> Ticket<'_> {
        let (last, intakes) = &mut *self.0.lock();
        *last += 1;
        intakes.insert(*last, Arc::downgrade(intake));
        Ticket { tickets: self, number: *last }
    }

    /// Removes the ticket from a message, if that is the call of a tool.
    fn take(&self, message: &mut ClientJsonRpcMessage) -> Option<(RequestId, Weak<Intake>)> {
        let JsonRpcMessage::Request(request) = message else { return None };
        let ClientRequest::CallToolRequest(call) = &mut request.request else { return None };
        let number = call.params.meta.as_mut()?.remove(TICKET)?.as_u64()?;
        let intake = self.0.lock().1.get(&number).cloned();
        Some((request.id.clone(), intake.unwrap_or_default()))
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.tickets.0.lock().1.remove(&self.number);
    }
}

/// The HTTP client of a connection.
#[derive(Clone)]
pub(super) struct Transport {
    client: Client,
    tickets: Arc<Tickets>,
    /// The calls whose response is a stream.
    streamed: Arc<Mutex<Vec<Arc<Call>>>>,
}

/// A call whose response is being read.
struct Call {
    id: RequestId,
    intake: Weak<Intake>,
    bytes_max: usize,
    /// The id after which the library resumes its stream.
    last_event: Mutex<Option<String>>,
}

impl Transport {
    pub(super) fn new(client: Client, tickets: Arc<Tickets>) -> Self {
        Self { client, tickets, streamed: Arc::default() }
    }

    /// Keeps a call until a later one finds that it has ended.
    fn remember(&self, call: Arc<Call>) {
        let mut streamed = self.streamed.lock();
        streamed.retain(|call| call.intake.strong_count() > 0);
        streamed.push(call);
    }

    /// The call whose stream has got as far as this event.
    fn interrupted_at(&self, event: &str) -> Option<Arc<Call>> {
        let is_it = |call: &&Arc<Call>| call.last_event.lock().as_deref() == Some(event);
        self.streamed.lock().iter().rfind(is_it).cloned()
    }
}

/// A credential is among the headers, so there is no token.
fn with_headers(request: RequestBuilder, headers: Headers, session: Option<&str>) -> RequestBuilder {
    let request = request.headers(headers.into_iter().collect());
    let request = request.header(ACCEPT, format!("{EVENT_STREAM_MIME_TYPE}, {JSON_MIME_TYPE}"));
    match session {
        Some(session) => request.header(HEADER_SESSION_ID, session),
        None => request,
    }
}

impl StreamableHttpClient for Transport {
    type Error = reqwest::Error;

    async fn post_message(
        &self,
        uri: Arc<str>,
        message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        token: Option<String>,
        headers: Headers,
    ) -> Result<StreamableHttpPostResponse, Failure> {
        let limits = StreamableHttpResponseLimits::default();
        self.post_message_with_response_limits(uri, message, session, token, headers, limits).await
    }

    async fn post_message_with_response_limits(
        &self,
        uri: Arc<str>,
        mut message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        token: Option<String>,
        headers: Headers,
        limits: StreamableHttpResponseLimits,
    ) -> Result<StreamableHttpPostResponse, Failure> {
        let Some((id, intake)) = self.tickets.take(&mut message) else {
            let posting =
                self.client.post_message_with_response_limits(uri, message, session, token, headers, limits);
            return Box::pin(posting).await;
        };
        let request = with_headers(self.client.post(&*uri), headers, session.as_deref()).json(&message);
        drop(message);
        let response = request.send().await?;
        if response.status() == StatusCode::NOT_FOUND && session.is_some() {
            return Err(Failure::SessionExpired);
        }
        let bytes_max = limits.max_json_response_size;
        let call = Arc::new(Call { id, intake, bytes_max, last_event: Mutex::default() });
        if body::media_type(&response) == EVENT_STREAM_MIME_TYPE {
            self.remember(Arc::clone(&call));
        }
        Box::pin(call.read(response)).await
    }

    async fn delete_session(
        &self,
        uri: Arc<str>,
        session: Arc<str>,
        token: Option<String>,
        headers: Headers,
    ) -> Result<(), Failure> {
        self.client.delete_session(uri, session, token, headers).await
    }

    async fn get_stream(
        &self,
        uri: Arc<str>,
        session: Option<Arc<str>>,
        last_event: Option<String>,
        token: Option<String>,
        headers: Headers,
    ) -> Result<Events, Failure> {
        self.client.get_stream(uri, session, last_event, token, headers).await
    }

    async fn get_stream_with_max_sse_event_size(
        &self,
        uri: Arc<str>,
        session: Option<Arc<str>>,
        last_event: Option<String>,
        token: Option<String>,
        headers: Headers,
        bytes_max: usize,
    ) -> Result<Events, Failure> {
        if let Some(event) = last_event.as_deref()
            && let Some(call) = self.interrupted_at(event)
        {
            let request = with_headers(self.client.get(&*uri), headers.clone(), session.as_deref());
            let response = request.header(HEADER_LAST_EVENT_ID, event).send().await?;
            let status = response.status();
            if status.is_success() {
                return Ok(call.events(response));
            }
            if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() {
                let retry_after = header(&response, RETRY_AFTER.as_str());
                return Err(HttpStatusError::new(status.as_u16(), retry_after).into());
            }
            // The library asks once more, because it knows what each refusal means for the session.
        }
        self.client
            .get_stream_with_max_sse_event_size(uri, session, last_event, token, headers, bytes_max)
            .await
    }
}

impl Call {
    async fn read(self: Arc<Self>, response: Response) -> Result<StreamableHttpPostResponse, Failure> {
        let (status, session) = (response.status(), header(&response, HEADER_SESSION_ID));
        if matches!(status, StatusCode::ACCEPTED | StatusCode::NO_CONTENT) {
            return Ok(StreamableHttpPostResponse::Accepted);
        }
        let message = match body::media_type(&response).as_str() {
            _ if !status.is_success() => self.error(response).await?,
            EVENT_STREAM_MIME_TYPE => {
                return Ok(StreamableHttpPostResponse::Sse(self.events(response), session));
            }
            JSON_MIME_TYPE => self.message(response).await?,
            _ => return Err(Failure::UnexpectedContentType(header(&response, CONTENT_TYPE.as_str()))),
        };
        Ok(StreamableHttpPostResponse::Json(message, session))
    }

    async fn message(&self, mut response: Response) -> Result<ServerJsonRpcMessage, Failure> {
        let intake = self.intake.upgrade().ok_or(Failure::UnexpectedEndOfStream)?;
        let json = body::read(&mut response, &intake, self.bytes_max).await?;
        let checked = match &json {
            Some(json) => body::expect_json(&intake, json).await,
            None => Err(Error::too_large(self.bytes_max)),
        };
        let json =
            checked.map_or_else(|error| self.refusal(&error).into_bytes(), |()| json.unwrap_or_default());
        offload::offload(json.len(), || serde_json::from_slice(&json)).map_err(|error| {
            Failure::UnexpectedServerResponse(format!("the response is no JSON-RPC message: {error}").into())
        })
    }

    /// The JSON-RPC error in a response whose status is no success, or else that status.
    async fn error(&self, mut response: Response) -> Result<ServerJsonRpcMessage, Failure> {
        let (status, retry_after) = (response.status(), header(&response, RETRY_AFTER.as_str()));
        let may_be_message =
            body::media_type(&response) == JSON_MIME_TYPE && !matches!(status.as_u16(), 401 | 403 | 429);
        let is_unavailable = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
        let has_use = may_be_message || !is_unavailable;
        let text = if has_use { body::beginning(&mut response, ERROR_BYTES_MAX).await } else { Vec::new() };
        match serde_json::from_slice::<ServerJsonRpcMessage>(&text) {
            Ok(message @ JsonRpcMessage::Error(_)) if may_be_message => Ok(message),
            _ if is_unavailable => Err(HttpStatusError::new(status.as_u16(), retry_after).into()),
            _ => {
                let text = format!("HTTP {status}: {}", String::from_utf8_lossy(&text));
                Err(Failure::UnexpectedServerResponse(text.into()))
            }
        }
    }

    fn events(self: Arc<Self>, response: Response) -> Events {
        let parser = EventParser::with_limit(self.bytes_max);
        let pieces = stream::unfold(Some((self, response, parser)), |state| async move {
            let (call, mut response, mut parser) = state?;
            let piece = match response.chunk().await {
                Ok(piece) => piece?,
                Err(error) => return Some((vec![Err(SseError::Body(error.into()))], None)),
            };
            let parsed = match call.intake.upgrade() {
                Some(intake) => call.parse(&intake, &mut parser, &piece).await,
                None => Err(Error::permanent("timeout", "nobody waits for the result any more")),
            };
            Some(match parsed {
                Ok(events) => (events.into_iter().map(Ok).collect(), Some((call, response, parser))),
                Err(error) => (vec![Ok(Sse::default().data(call.refusal(&error)))], None),
            })
        });
        pieces.flat_map(stream::iter).boxed()
    }

    /// The events that a piece completes, and then where the stream can be resumed.
    async fn parse(
        &self,
        intake: &Intake,
        parser: &mut EventParser,
        piece: &[u8],
    ) -> Result<Vec<Sse>, Error> {
        intake.arriving(parser.buffered() + piece.len()).await;
        let completed =
            parser.push(piece).map_err(|error| Error::permanent("output_too_large", error.to_string()))?;
        let mut events = Vec::new();
        for event in completed {
            body::expect_json(intake, event.data.as_bytes()).await?;
            events.push(Sse::default().event(event.name).data(event.data));
        }
        let (id, retry) = parser.take_resumption();
        if id.is_some() {
            self.last_event.lock().clone_from(&id);
        }
        events.push(Sse { id, retry, ..Sse::default() });
        Ok(events)
    }

    /// A JSON-RPC error that ends the call. After a failure of its stream, the library would ask for that again.
    fn refusal(&self, error: &Error) -> String {
        json!({"jsonrpc": "2.0", "id": self.id, "error": {"code": TOO_LARGE.0, "message": error.message}})
            .to_string()
    }
}

fn header(response: &Response, name: &str) -> Option<String> {
    response.headers().get(name)?.to_str().ok().map(str::to_owned)
}
