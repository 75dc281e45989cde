//! Streamable HTTP for the MCP library: what each response means for its request and for the session.
//!
//! The library's own client reads a whole response before its caller learns anything about it, knows no redirects, and
//! drops the status of a response that has a JSON-RPC error.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use providers::EventParser;
use reqwest::{
    Method, Response, StatusCode,
    header::{ACCEPT, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, WWW_AUTHENTICATE},
};
use rmcp::{
    ErrorData,
    model::{
        ClientJsonRpcMessage, ClientRequest, ErrorCode, JsonRpcMessage, ProtocolVersion, RequestId,
        ServerJsonRpcMessage, ServerResult,
    },
    transport::{
        common::http_header::{EVENT_STREAM_MIME_TYPE, JSON_MIME_TYPE},
        streamable_http_client::{
            StreamableHttpClient, StreamableHttpError, StreamableHttpPostResponse as Reply,
        },
    },
};
use serde_json::json;

use super::{
    errors::{REFUSED, UNAVAILABLE},
    reader::{Events, Question, Reader},
    route::{Request, Route},
    tickets::Tickets,
};
use crate::{
    body::{self, ERROR_BYTES_MAX},
    error::{Error, is_transient_status},
    url::without_query,
};

const SESSION_ID: &str = "mcp-session-id";
/// Time limit of a message that calls no tool. The library does not end a handshake that nobody waits for.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// For how long the body of an error is waited for. Its status says enough.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// The codes that blame a request, although some servers send them with the status 500.
const MISTAKES: [ErrorCode; 4] = [
    ErrorCode::PARSE_ERROR,
    ErrorCode::INVALID_REQUEST,
    ErrorCode::METHOD_NOT_FOUND,
    ErrorCode::INVALID_PARAMS,
];

type Headers = HashMap<HeaderName, HeaderValue>;
type Failure = StreamableHttpError<Error>;

/// The HTTP client of a connection.
#[derive(Clone)]
pub(super) struct Transport(Arc<Shared>);

struct Shared {
    route: Route,
    tickets: Arc<Tickets>,
    /// The calls whose response is a stream.
    streamed: Mutex<Vec<Arc<Reader>>>,
    /// The last session in which the server has taken a request.
    served: Mutex<Option<Arc<str>>>,
}

impl Transport {
    pub(super) fn new(route: Route, tickets: Arc<Tickets>) -> Self {
        Self(Arc::new(Shared { route, tickets, streamed: Mutex::default(), served: Mutex::default() }))
    }
}

/// The route has the URL and the credentials, so the library is given neither.
impl StreamableHttpClient for Transport {
    type Error = Error;

    async fn post_message(
        &self,
        _uri: Arc<str>,
        message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        _token: Option<String>,
        headers: Headers,
    ) -> Result<Reply, Failure> {
        let reply = Box::pin(self.0.post(message, session, headers)).await.map_err(Failure::Client)?;
        // The library then begins a new session, and sends the message once more.
        reply.ok_or(Failure::SessionExpired)
    }

    async fn delete_session(
        &self,
        _uri: Arc<str>,
        session: Arc<str>,
        _token: Option<String>,
        headers: Headers,
    ) -> Result<(), Failure> {
        let request = request(Method::DELETE, headers, Some(&*session));
        Box::pin(self.0.route.send(&request)).await.map(drop).map_err(Failure::Client)
    }

    async fn get_stream(
        &self,
        _uri: Arc<str>,
        session: Option<Arc<str>>,
        last_event: Option<String>,
        _token: Option<String>,
        headers: Headers,
    ) -> Result<Events, Failure> {
        let request = request(Method::GET, headers, session.as_deref());
        match Box::pin(self.0.listen(request, last_event.as_deref())).await {
            Ok(events) => Ok(events),
            Err(error) if error.is_transient => Err(Failure::Client(error)),
            // Even a 404 may only mean that there is no route for GET, and a new session would end the calls in flight.
            Err(_) => Err(Failure::ServerDoesNotSupportSse),
        }
    }
}

impl Shared {
    /// Sends a message; `None` if the server no longer knows the session.
    async fn post(
        &self,
        mut message: ClientJsonRpcMessage,
        session: Option<Arc<str>>,
        headers: Headers,
    ) -> Result<Option<Reply>, Error> {
        let reader = Arc::new(self.reader_for(&mut message));
        let mut request = request(Method::POST, headers, session.as_deref());
        request.headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON_MIME_TYPE));
        let json = serde_json::to_vec(&message)
            .map_err(|error| Error::permanent("invalid_request", error.to_string()));
        drop(message);
        request.body = Some(json?.into());
        request.timeout = (!matches!(reader.question, Question::Call(_))).then_some(MESSAGE_TIMEOUT);
        let response = self.route.send(&request).await?;
        request.body = None;
        let status = response.status();
        let reply = if status.is_success() {
            if reader.id.is_some() {
                *self.served.lock() = session;
            }
            self.read(&reader, response).await?
        } else if self.is_forgotten(session, status, request, reader.id.as_ref()).await {
            return Ok(None);
        } else {
            let error = self.refusal(&reader.question, response).await?;
            Reply::Json(ServerJsonRpcMessage::error(error, reader.id.clone()), None)
        };
        let is_discovery = matches!(reader.question, Question::Discovery);
        Ok(Some(if is_discovery { discovered(reply, reader.id.clone()) } else { reply }))
    }

    fn reader_for(&self, message: &mut ClientJsonRpcMessage) -> Reader {
        let JsonRpcMessage::Request(request) = message else { return Reader::new(None, Question::Other) };
        let question = match &mut request.request {
            ClientRequest::DiscoverRequest(_) => Question::Discovery,
            ClientRequest::InitializeRequest(_) => Question::Handshake,
            ClientRequest::ListToolsRequest(_) => Question::List,
            ClientRequest::CallToolRequest(call) => Question::Call(self.tickets.take(&mut call.params)),
            _ => Question::Other,
        };
        Reader::new(Some(request.id.clone()), question)
    }

    async fn read(&self, reader: &Arc<Reader>, response: Response) -> Result<Reply, Error> {
        if reader.id.is_none() || matches!(response.status(), StatusCode::ACCEPTED | StatusCode::NO_CONTENT) {
            return Ok(Reply::Accepted);
        }
        let session = header(&response, SESSION_ID);
        match body::media_type(&response).as_str() {
            EVENT_STREAM_MIME_TYPE => {
                let mut streamed = self.streamed.lock();
                streamed.push(Arc::clone(reader));
                streamed.retain(|reader| reader.is_awaited());
                Ok(Reply::Sse(Arc::clone(reader).events(response), session))
            }
            JSON_MIME_TYPE => Ok(Reply::Json(reader.message(response).await?, session)),
            other => Err(Error::permanent(
                REFUSED,
                format!("{} answers with `{other}` instead of JSON or events", without_query(response.url())),
            )),
        }
    }

    /// Whether a refusal is meant for the session, so that the request has had no effect.
    ///
    /// Only 404 says that, but servers also use 400 and others. So a harmless request has to be refused alike.
    async fn is_forgotten(
        &self,
        session: Option<Arc<str>>,
        status: StatusCode,
        mut request: Request,
        id: Option<&RequestId>,
    ) -> bool {
        if session.is_none() || !status.is_client_error() || is_transient_status(status.as_u16()) {
            return false;
        }
        if status == StatusCode::NOT_FOUND {
            return true;
        }
        let has_served = *self.served.lock() == session;
        let Some(id) = id.filter(|_| has_served) else { return false };
        let probe =
            json!({"jsonrpc": "2.0", "id": format!("probe-{id}"), "method": "tools/list", "params": {}});
        (request.body, request.timeout) = (Some(probe.to_string().into()), Some(MESSAGE_TIMEOUT));
        self.route.send(&request).await.is_ok_and(|response| response.status() == status)
    }

    /// The JSON-RPC error in a response whose status is no success, unless that status says more.
    async fn refusal(&self, question: &Question, mut response: Response) -> Result<ErrorData, Error> {
        let text =
            tokio::time::timeout(ERROR_BODY_TIMEOUT, body::beginning(&mut response, ERROR_BYTES_MAX)).await;
        let (status, text) = (response.status(), text.unwrap_or_default());
        let is_transient = is_transient_status(status.as_u16());
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let is_crash = status == StatusCode::INTERNAL_SERVER_ERROR;
        if let Ok(JsonRpcMessage::Error(message)) = serde_json::from_slice::<ServerJsonRpcMessage>(&text)
            && !is_denied
            && (!is_transient || (is_crash && MISTAKES.contains(&message.error.code)))
        {
            return Ok(message.error);
        }
        let text = body::quote(&response, text, &self.route.access.secrets.spellings());
        let challenge =
            header(&response, WWW_AUTHENTICATE.as_str()).map(|challenge| format!(" ({challenge})"));
        let (url, challenge) = (without_query(response.url()), challenge.unwrap_or_default());
        let mut message = format!("{status} from the MCP server at {url}{challenge}: {text}");
        if is_denied && self.route.secret.is_none() && self.route.tokens.is_none() {
            message.push_str("; give it `oauth` or a `secret` in [tools.mcp]");
        }
        if matches!((question, status.as_u16()), (Question::Handshake, 400 | 404 | 405))
            && Box::pin(self.has_deprecated_transport()).await
        {
            message = format!(
                "the MCP server at {url} speaks only the deprecated transport HTTP+SSE; set `url` in [tools.mcp] to \
                 its endpoint for streamable HTTP, which is often /mcp"
            );
        }
        match question {
            // Servers of earlier protocols refuse it in all kinds of ways.
            Question::Discovery if is_crash => Ok(ErrorData::internal_error(message, None)),
            Question::Discovery if !is_transient && !is_denied => {
                Ok(ErrorData::invalid_request(message, None))
            }
            _ => {
                Err(Error::from_status(if is_transient { UNAVAILABLE } else { REFUSED }, &response, message))
            }
        }
    }

    /// Whether the URL has the stream of revision 2024-11-05, whose first event says where messages go.
    async fn has_deprecated_transport(&self) -> bool {
        let probe =
            Request { timeout: Some(ERROR_BODY_TIMEOUT), ..request(Method::GET, Headers::new(), None) };
        let Ok(mut response) = self.route.send(&probe).await else { return false };
        let mut parser = EventParser::with_limit(ERROR_BYTES_MAX);
        while body::media_type(&response) == EVENT_STREAM_MIME_TYPE {
            let Ok(Some(piece)) = response.chunk().await else { break };
            let Ok(events) = parser.push(&piece) else { break };
            if let Some(first) = events.first() {
                return first.name == "endpoint";
            }
        }
        false
    }

    /// Opens the stream of the session, or resumes one after an event.
    async fn listen(&self, mut request: Request, last_event: Option<&str>) -> Result<Events, Error> {
        let call =
            last_event.and_then(|event| self.streamed.lock().iter().rfind(|call| call.is_at(event)).cloned());
        set_header(&mut request.headers, "last-event-id", last_event);
        let response = self.route.send(&request).await?;
        let status = response.status();
        if status.is_success() && body::media_type(&response) == EVENT_STREAM_MIME_TYPE {
            return Ok(call.unwrap_or_else(|| Arc::new(Reader::new(None, Question::Other))).events(response));
        }
        let error = Error::from_status(UNAVAILABLE, &response, format!("{status} instead of a stream"));
        // The server has not yet noticed that the previous stream is broken.
        Err(Error { is_transient: error.is_transient || status == StatusCode::CONFLICT, ..error })
    }
}

/// The answer to `server/discover`, or else an error after which the library tries the handshake of earlier protocols.
fn discovered(reply: Reply, id: Option<RequestId>) -> Reply {
    let latest = ProtocolVersion::LATEST;
    let is_modern = match &reply {
        Reply::Json(JsonRpcMessage::Response(response), _) => match &response.result {
            ServerResult::DiscoverResult(found) => found.supported_versions.contains(&latest),
            _ => false,
        },
        Reply::Json(JsonRpcMessage::Error(message), _) => {
            let supported = message.error.data.as_ref().and_then(|data| data["supported"].as_array());
            let has_latest =
                supported.is_some_and(|all| all.iter().any(|version| version == latest.as_str()));
            if message.error.code != ErrorCode::UNSUPPORTED_PROTOCOL_VERSION || has_latest {
                // A server that has not read the request does not know its id.
                return Reply::Json(ServerJsonRpcMessage::error(message.error.clone(), id), None);
            }
            false
        }
        Reply::Sse(..) => true,
        _ => false,
    };
    if is_modern {
        return reply;
    }
    let error = ErrorData::invalid_request(format!("the server does not speak protocol {latest}"), None);
    Reply::Json(ServerJsonRpcMessage::error(error, id), None)
}

fn request(method: Method, headers: Headers, session: Option<&str>) -> Request {
    let mut headers: HeaderMap = headers.into_iter().collect();
    headers.insert(ACCEPT, HeaderValue::from_static("text/event-stream, application/json"));
    set_header(&mut headers, SESSION_ID, session);
    Request { method, headers, body: None, timeout: None }
}

fn set_header(headers: &mut HeaderMap, name: &'static str, value: Option<&str>) {
    if let Some(Ok(value)) = value.map(HeaderValue::from_str) {
        headers.insert(name, value);
    }
}

fn header(response: &Response, name: &str) -> Option<String> {
    response.headers().get(name)?.to_str().ok().map(str::to_owned)
}
