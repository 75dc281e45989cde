//! Combines the row of a request's operation with the contents of the request.

use api::{
    error::{self, ApiError},
    operations::{Operation, Placement, Policy, Retry, Route, Rpc, ServiceLevel, path_parameter},
};
use axum::http::{HeaderName, HeaderValue, request::Parts};
use bytes::Bytes;
use ids::SessionId;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use proto::api::GetSessionRequest;
use serde::Deserialize;
use tonic::Status;

pub(crate) const KEY_HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// The decisions of a router about one request.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) operation: Operation,
    pub(crate) subject: Subject,
    /// Never [`Retry::WithClientKey`], because the request has a key or has none.
    pub(crate) retry: Retry,
    pub(crate) transport: Transport,
    pub(crate) source: Source,
    pub(crate) service_level: ServiceLevel,
}

/// What a request is about, as far as that decides where it goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A session that exists, or whose id the client has chosen.
    Session(SessionId),
    /// A new session.
    Start(StartKeys),
    /// A schedule, a conversation or a namespace of memory, by its path in the HTTP API.
    Name(String),
    /// Anything else, for which the table of operations decides alone.
    Other(Placement),
}

/// The keys of a start that select its region.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StartKeys {
    pub(crate) lock: Option<Bytes>,
    pub(crate) idempotency: Option<Bytes>,
}

impl Subject {
    /// Refuses paths that only a single node can answer, or that the node would read differently.
    pub(crate) fn check_path(&self, path: &str) -> Result<(), ApiError> {
        if *self == Self::Other(Placement::Node) {
            let detail =
                format!("{path} at a router: it concerns a single node, so use the URL of that node");
            return Err(ApiError::new(error::NOT_SUPPORTED, detail));
        }
        // URLs resolve these segments, also if they are encoded, and take a backslash for a slash.
        let is_relative =
            |segment: &str| matches!(segment.to_ascii_lowercase().replace("%2e", ".").as_str(), "." | "..");
        if path.contains('\\') || path.split('/').any(is_relative) {
            return Err(ApiError::invalid("path: expected neither `.` nor `..`, nor a backslash"));
        }
        Ok(())
    }
}

/// The kind of connection that takes a request to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Http,
    /// A gRPC connection that calls with a single response share.
    SharedChannel,
    /// A gRPC connection for one stream.
    DedicatedChannel,
}

/// Whether the gRPC call of an operation has a stream of responses.
pub(crate) fn answers_with_stream(operation: Operation) -> bool {
    use Operation::{ListSessionEvents, ReadValue, StreamSession, Work};
    matches!(operation, ListSessionEvents | StreamSession | ReadValue | Work)
}

/// The clusters that may answer a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Owner,
    /// The client accepts a stale read.
    OwnerOrStandby,
}

impl Plan {
    pub(crate) fn from_http(request: &Parts, body: &[u8]) -> Result<Self, ApiError> {
        let (method, path) = (&request.method, request.uri.path());
        let row =
            Operation::from_http(method, path).and_then(|operation| Some((operation, operation.http()?)));
        let (operation, Route { mut policy, .. }) = row.ok_or_else(|| unknown_route(path))?;
        let key = request.headers.get(KEY_HEADER);
        let subject = match policy.region {
            Placement::Session => session_subject(path_parameter(path, "id")),
            Placement::Start if operation == Operation::ServeMcp => {
                let keys = StartKeys {
                    lock: None,
                    idempotency: key.map(|key| Bytes::copy_from_slice(key.as_bytes())),
                };
                if api::mcp::method(body)
                    .is_some_and(|method| !["tools/call", "tasks/update"].contains(&&*method))
                {
                    policy.retry = Retry::Idempotent;
                }
                api::mcp::session(body).map_or(Subject::Start(keys), Subject::Session)
            }
            Placement::Start if operation.is_a2a() => a2a_subject(body, key, &mut policy),
            Placement::Start if operation == Operation::CreateResponse => {
                let idempotency = key.map(|key| Bytes::copy_from_slice(key.as_bytes()));
                let start = Subject::Start(StartKeys { lock: None, idempotency });
                api::openai::continued_session(body).map_or(start, Subject::Session)
            }
            Placement::Start => {
                let start: StartFields = serde_json::from_slice(body).unwrap_or_default();
                let lock_key = start.lock_key.and_then(Lenient::text).filter(|key| !key.is_empty());
                let key = key.map(|key| Bytes::copy_from_slice(key.as_bytes()));
                let id = start.id.and_then(Lenient::text).and_then(|id| id.parse().ok());
                let keys = StartKeys { lock: lock_key.map(Bytes::from), idempotency: key };
                id.map_or(Subject::Start(keys), Subject::Session)
            }
            // All routes of a name begin with the three segments of its own path.
            Placement::Home if !api::history::is_import(operation) => {
                Subject::Name(path.splitn(5, '/').take(4).collect::<Vec<_>>().join("/"))
            }
            placement => Subject::Other(placement),
        };
        let query = || request.uri.query().unwrap_or_default().split('&');
        let is_stale = policy.retry == Retry::Read && query().any(|pair| pair == "consistency=stale");
        let waits = query().any(|pair| pair.strip_prefix("wait_ms=").is_some_and(|ms| ms != "0"));
        Ok(Self {
            operation,
            subject,
            retry: retry(policy, key.is_some()),
            transport: Transport::Http,
            source: if is_stale { Source::OwnerOrStandby } else { Source::Owner },
            service_level: if waits { ServiceLevel::Counted } else { policy.service_level },
        })
    }

    /// Plans a gRPC call that has a single request message.
    pub(crate) fn from_grpc(path: &str, message: &[u8]) -> Result<Self, Status> {
        let row = Operation::from_grpc(path).and_then(|operation| Some((operation, operation.grpc()?)));
        let (operation, Rpc { policy, .. }) = row.ok_or_else(|| unknown_method(path))?;
        let first_field = || FirstField::decode(message).ok().map(|call| call.text);
        let subject = match policy.region {
            Placement::Session => session_subject(first_field().as_deref()),
            Placement::Home => name_subject(operation, first_field()),
            placement => Subject::Other(placement),
        };
        let mut plan = Self {
            operation,
            subject,
            retry: retry(policy, false),
            transport: Transport::SharedChannel,
            source: Source::Owner,
            service_level: policy.service_level,
        };
        match operation {
            Operation::StartSession => {
                let start = StartCall::decode(message);
                if !start.as_ref().is_ok_and(|start| start.wait_ms == 0) {
                    plan.service_level = ServiceLevel::Counted;
                }
                let StartCall { idempotency_key, lock_key, .. } = start.unwrap_or_default();
                // A lock key selects the region too, but it does not identify the session.
                plan.retry = retry(policy, !idempotency_key.is_empty());
                let [lock, idempotency] =
                    [lock_key, idempotency_key].map(|key| (!key.is_empty()).then(|| Bytes::from(key)));
                plan.subject = Subject::Start(StartKeys { lock, idempotency });
            }
            _ if answers_with_stream(operation) => plan.transport = Transport::DedicatedChannel,
            Operation::GetSession if GetSessionRequest::decode(message).is_ok_and(|call| call.stale) => {
                plan.source = Source::OwnerOrStandby;
            }
            _ => {}
        }
        Ok(plan)
    }
}

/// Refuses a path that has no row. Nodes of a later release may have one, but only the row says where a request goes.
pub(crate) fn unknown_route(path: &str) -> ApiError {
    ApiError::not_found(format!("route {path}; if GET /openapi.json lists it, upgrade the router"))
}

/// Refuses a gRPC method that has no row.
pub(crate) fn unknown_method(path: &str) -> Status {
    Status::unimplemented(format!("there is no method {path}; if the nodes have it, upgrade the router"))
}

fn retry(policy: Policy, has_key: bool) -> Retry {
    match policy.retry {
        Retry::WithClientKey if has_key => Retry::Idempotent,
        Retry::WithClientKey => Retry::Never,
        retry => retry,
    }
}

/// A request with an invalid id goes to the router's own region, whose node explains the mistake.
fn session_subject(id: Option<&str>) -> Subject {
    id.and_then(|id| id.parse().ok()).map_or(Subject::Other(Placement::Local), Subject::Session)
}

/// The subject of a request of A2A.
fn a2a_subject(body: &[u8], key: Option<&HeaderValue>, policy: &mut Policy) -> Subject {
    let method = api::a2a::method(body);
    if method.as_deref() == Some("ListTasks") {
        return Subject::Other(Placement::Merged);
    }
    // A second one would be refused, although the first has succeeded.
    if method.as_deref() == Some("CancelTask") {
        policy.retry = Retry::Never;
    }
    let of_message = || api::a2a::message_id(body).map(|id| Bytes::from(format!("a2a-{id}")));
    let idempotency = key.map(|key| Bytes::copy_from_slice(key.as_bytes())).or_else(of_message);
    let start = Subject::Start(StartKeys { lock: None, idempotency });
    api::a2a::task(body).map_or(start, Subject::Session)
}

/// The subject of a gRPC call about a schedule or a namespace. The route of the same operation tells which it is.
fn name_subject(operation: Operation, name: Option<String>) -> Subject {
    let collection = operation.http().and_then(|route| Some(route.path.split_once('{')?.0));
    match collection.zip(name.filter(|name| !name.is_empty())) {
        Some((collection, name)) => Subject::Name(format!("{collection}{}", segment(&name))),
        None => Subject::Other(Placement::Home),
    }
}

/// A name as a segment of a path.
pub(crate) fn segment(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// The fields that select the region of a start. The whole request type would refuse the fields of later releases.
#[derive(Default, Deserialize)]
struct StartFields {
    id: Option<Lenient>,
    lock_key: Option<Lenient>,
}

/// A field that should be a string. If it is not, the node says so.
#[derive(Deserialize)]
#[serde(untagged)]
enum Lenient {
    Text(String),
    Other(serde::de::IgnoredAny),
}

impl Lenient {
    fn text(self) -> Option<String> {
        match self {
            Self::Text(text) => Some(text),
            Self::Other(_) => None,
        }
    }
}

/// The fields of `StartSessionRequest` that a router needs. The whole message would copy the input.
#[derive(Message)]
struct StartCall {
    #[prost(string, tag = "4")]
    idempotency_key: String,
    #[prost(string, tag = "5")]
    lock_key: String,
    #[prost(uint32, tag = "7")]
    wait_ms: u32,
}

/// All calls about a session or a name have it in the first field.
#[derive(Message)]
struct FirstField {
    #[prost(string, tag = "1")]
    text: String,
}

#[cfg(test)]
mod tests {
    use axum::http::{Method, Request};
    use ids::{RegionId, ShardId};
    use proto::api::{GetScheduleRequest, SignalSessionRequest, StartSessionRequest, WriteRecordsRequest};

    use super::*;

    fn grpc(operation: Operation, message: &impl Message) -> Plan {
        Plan::from_grpc(operation.grpc().unwrap().path, &message.encode_to_vec()).unwrap()
    }

    fn subject(method: Method, path: &str, body: &str) -> Subject {
        let request =
            Request::builder().method(method).uri(path).header("idempotency-key", "k").body(()).unwrap();
        Plan::from_http(&request.into_parts().0, body.as_bytes()).unwrap().subject
    }

    #[test]
    fn sessions_stay_in_the_region_of_their_id() {
        let id = SessionId::new(RegionId(2), ShardId(3), 4);
        let (text, session) = (id.to_string(), Subject::Session(id));
        assert_eq!(subject(Method::GET, &format!("/v1/sessions/{id}"), ""), session);
        assert_eq!(subject(Method::POST, &format!("/v1/sessions/{id}/signal"), "{}"), session);
        assert_eq!(subject(Method::POST, "/v1/sessions", &format!("{{\"id\":\"{id}\"}}")), session);
        let call = SignalSessionRequest { id: text, name: "go".into(), ..Default::default() };
        assert_eq!(grpc(Operation::SignalSession, &call).subject, session);
    }

    #[test]
    fn a_request_of_a2a_goes_to_its_task_and_a_list_to_all_regions() {
        let id = SessionId::new(RegionId(2), ShardId(3), 4);
        let of = |method: &str, params: serde_json::Value| {
            let request = serde_json::json!({"method": method, "params": params});
            subject(Method::POST, "/a2a/desk/", &request.to_string())
        };
        assert_eq!(of("GetTask", serde_json::json!({"id": id.to_string()})), Subject::Session(id));
        let answer = serde_json::json!({"message": {"taskId": id.to_string()}});
        assert_eq!(of("SendMessage", answer), Subject::Session(id));
        assert_eq!(of("ListTasks", serde_json::json!({})), Subject::Other(Placement::Merged));
    }

    #[test]
    fn the_key_of_a_start_is_found_in_both_protocols() {
        let start = Subject::Start(StartKeys { lock: None, idempotency: Some("k".into()) });
        assert_eq!(subject(Method::POST, "/v1/sessions", "{\"id\":7}"), start);
        let call = StartSessionRequest { idempotency_key: "k".into(), ..Default::default() };
        assert_eq!(grpc(Operation::StartSession, &call).subject, start);
    }

    #[test]
    fn sessions_with_the_same_lock_are_in_one_region() {
        let locked = Subject::Start(StartKeys { lock: Some("lock".into()), idempotency: Some("k".into()) });
        assert_eq!(subject(Method::POST, "/v1/sessions", "{\"lock_key\":\"lock\"}"), locked);
        let call = StartSessionRequest {
            idempotency_key: "k".into(),
            lock_key: "lock".into(),
            ..Default::default()
        };
        assert_eq!(grpc(Operation::StartSession, &call).subject, locked);
        assert_eq!(grpc(Operation::StartSession, &call).retry, Retry::Idempotent);
        let without_key = StartSessionRequest { lock_key: "lock".into(), ..Default::default() };
        assert_eq!(
            grpc(Operation::StartSession, &without_key).retry,
            Retry::Never,
            "it would start a second session"
        );
    }

    #[test]
    fn all_requests_about_a_name_have_the_same_subject() {
        let name = |path: &str| Subject::Name(path.to_owned());
        assert_eq!(subject(Method::POST, "/v1/memory/a%2Fb/search", ""), name("/v1/memory/a%2Fb"));
        let write = WriteRecordsRequest { namespace: "a/b".into(), ..Default::default() };
        assert_eq!(grpc(Operation::WriteRecords, &write).subject, name("/v1/memory/a%2Fb"));
        assert_eq!(subject(Method::PUT, "/v1/schedules/nightly", ""), name("/v1/schedules/nightly"));
        let get = GetScheduleRequest { name: "nightly".into() };
        assert_eq!(grpc(Operation::GetSchedule, &get).subject, name("/v1/schedules/nightly"));
    }

    #[test]
    fn paths_mean_the_same_to_the_node() {
        let check_path = |path| Subject::Other(Placement::Local).check_path(path);
        for path in ["/v1/sessions", "/v1/sessions/x/files/a.txt", "/v1/sessions/x/files/..."] {
            assert_eq!(check_path(path), Ok(()), "{path}");
        }
        for path in ["/health/../v1/sessions", "/health/%2E%2e/v1/sessions", "/v1/./sessions", "/a\\..\\v1"] {
            assert!(check_path(path).is_err(), "{path}");
        }
    }

    #[test]
    fn requests_for_a_single_node_are_refused() {
        for path in ["/v1/log", "/v1/backups/b/files/f"] {
            let error = subject(Method::GET, path, "").check_path(path).unwrap_err();
            assert!(error.detail.contains("concerns a single node"), "{path}");
        }
    }

    #[test]
    fn operations_without_a_row_are_refused_with_the_remedy() {
        let (parts, ()) = Request::post("/v1/sessions/ses_1/hibernate").body(()).unwrap().into_parts();
        let refusal = Plan::from_http(&parts, b"{}").unwrap_err();
        assert!(
            refusal.code == error::NOT_FOUND && refusal.detail.contains("upgrade the router"),
            "{refusal:?}"
        );
        let refusal = Plan::from_grpc("/orchestra.v1.SessionService/HibernateSession", &[]).unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::Unimplemented);
        assert!(refusal.message().contains("upgrade the router"), "{refusal:?}");
    }

    #[test]
    fn a_start_that_waits_for_its_session_is_not_timed() {
        for (wait_ms, expected) in [(0, ServiceLevel::Timed), (5, ServiceLevel::Counted)] {
            let request = Request::post(format!("/v1/sessions?wait_ms={wait_ms}")).body(()).unwrap();
            assert_eq!(Plan::from_http(&request.into_parts().0, b"{}").unwrap().service_level, expected);
            let call = StartSessionRequest { wait_ms, ..Default::default() };
            assert_eq!(grpc(Operation::StartSession, &call).service_level, expected);
        }
    }
}
