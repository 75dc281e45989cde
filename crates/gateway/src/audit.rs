//! Turns requests into entries of the audit log, whatever the protocol. `Operation::audited` says which.

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use api::{
    ApiError, CODES, Operation, Result,
    audit::{AuditEntry, AuditOutcome},
    error,
    operations::{Audited, path_parameter},
};
use auth::Principal;
use axum::{
    body::{Body, to_bytes},
    http::{Extensions, HeaderMap, HeaderValue, Request, Uri},
};
use machine::Decision;
use machine::TokenId;
use service::audit::Audit;
use tonic::Code;

use crate::state::Gateway;

/// Maximum size of a body that is recorded.
const BODY_BYTES_MAX: usize = 16 << 10;
/// Longer texts are cut.
const REQUEST_BYTES_MAX: usize = 2 << 10;
const NAME_BYTES_MAX: usize = 256;
const ROLES_MAX: usize = 16;

/// In the extensions of a recorded request: what only its handler can tell.
#[derive(Debug, Clone, Default)]
struct Notes {
    object: Arc<OnceLock<String>>,
    request: Arc<OnceLock<String>>,
}

/// Names the object of a request whose path does not. Does nothing unless the request is recorded.
pub(crate) fn name(request: &Extensions, object: &str) {
    if let Some(notes) = request.get::<Notes>() {
        notes.object.get_or_init(|| cut(object, NAME_BYTES_MAX));
    }
}

/// Says what a request asks for, if the log must not have its body. Does nothing unless the request is recorded.
pub(crate) fn summarize(request: &Extensions, summary: &str) {
    if let Some(notes) = request.get::<Notes>() {
        notes.request.get_or_init(|| cut(summary, REQUEST_BYTES_MAX));
    }
}

/// The summary of a decision. Its value and its reason belong to the session, and are left out.
pub(crate) fn decided(decision: &Decision, step: Option<&str>) -> String {
    let decision = match decision {
        Decision::Approve => "approve",
        Decision::Edit(_) => "edit",
        Decision::Reject { .. } => "reject",
    };
    serde_json::json!({"decision": decision, "step": step}).to_string()
}

/// The protocol of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Grpc,
}

/// A request on its way through the gateway. If it is dropped after its action has begun, the outcome is unknown.
pub(crate) struct Trail {
    audit: Arc<Audit>,
    protocol: Protocol,
    operation: Option<Operation>,
    principal: Option<Arc<Principal>>,
    address: Option<IpAddr>,
    uri: Uri,
    request_id: Option<HeaderValue>,
    /// Of an admitted request that is recorded however it ends. Most requests never need an entry.
    begun: Option<(AuditEntry, Notes)>,
}

impl Trail {
    /// `None` if the node keeps no audit log.
    pub(crate) fn new<B>(
        gateway: &Gateway,
        request: &Request<B>,
        (protocol, operation): (Protocol, Option<Operation>),
        (principal, address): (Option<&Arc<Principal>>, Option<IpAddr>),
    ) -> Option<Box<Self>> {
        let audit = Arc::clone(gateway.audit.as_ref()?);
        Some(Box::new(Self {
            audit,
            protocol,
            operation,
            principal: principal.cloned(),
            address,
            uri: request.uri().clone(),
            request_id: request.headers().get("x-request-id").cloned(),
            begun: None,
        }))
    }

    fn audited(&self) -> Audited {
        self.operation.map_or(Audited::Denials, Operation::audited)
    }

    /// Like [`Trail::begin`], and records the body if it holds settings.
    pub(crate) async fn begin_with_body(&mut self, request: &mut Request<Body>) -> Result<()> {
        let mut settings = None;
        if self.audited() != Audited::Denials && self.operation.is_some_and(Operation::has_audited_request) {
            let body = to_bytes(std::mem::take(request.body_mut()), BODY_BYTES_MAX).await.map_err(|_| {
                let detail = format!("expected a complete body of at most {BODY_BYTES_MAX} bytes");
                ApiError::new(error::TOO_LARGE, detail)
            })?;
            // Written anew, so that no padding pushes a field beyond what is kept.
            let json = serde_json::from_slice::<serde_json::Value>(&body).ok().map(|json| json.to_string());
            let parts: Vec<&str> = json.as_deref().into_iter().chain(self.uri.query()).collect();
            settings = (!parts.is_empty()).then(|| parts.join(" "));
            *request.body_mut() = Body::from(body);
        }
        self.begin(request.extensions_mut(), settings).await
    }

    /// Call this between admission and the handler, which must not run if it fails.
    pub(crate) async fn begin(&mut self, request: &mut Extensions, settings: Option<String>) -> Result<()> {
        let audited = self.audited();
        if audited == Audited::Denials {
            return Ok(());
        }
        let settings = settings.map(|text| cut(&text, REQUEST_BYTES_MAX));
        let (entry, notes) = (AuditEntry { request: settings, ..self.entry() }, Notes::default());
        request.insert(notes.clone());
        let (entry, _) = self.begun.insert((entry, notes));
        if audited == Audited::Action {
            self.audit.begin(entry, self.operation.is_some_and(Operation::is_essential)).await?;
        }
        Ok(())
    }

    /// Records how the request has ended, by the head of its response.
    pub(crate) async fn end(&mut self, status: u16, headers: &HeaderMap) {
        let code =
            headers.get(api::headers::CODE).and_then(|code| CODES.iter().find(|known| *code == known.name));
        let status = match (code, self.protocol) {
            (Some(code), _) => code.status,
            (None, Protocol::Http) => status,
            (None, Protocol::Grpc) => grpc_as_http(headers),
        };
        let outcome = match status {
            401 | 403 => AuditOutcome::Denied,
            400..500 => AuditOutcome::Failed,
            500.. => AuditOutcome::Unknown,
            _ => AuditOutcome::Done,
        };
        let denied = |trail: &Self| (outcome == AuditOutcome::Denied).then(|| trail.entry());
        let Some(entry) = self.take_begun().or_else(|| denied(self)) else { return };
        if self.record(AuditEntry { outcome, error: code.map(|code| code.name.to_owned()), ..entry }) {
            self.audit.persist().await;
        }
    }

    fn take_begun(&mut self) -> Option<AuditEntry> {
        let (mut entry, notes) = self.begun.take()?;
        entry.object = entry.object.take().or_else(|| notes.object.get().cloned());
        entry.request = entry.request.take().or_else(|| notes.request.get().cloned());
        Some(entry)
    }

    /// Returns whether the request may have had an effect. Only those are exempt from the limits on floods.
    fn record(&self, entry: AuditEntry) -> bool {
        let may_have_acted = self.audited() == Audited::Action
            && matches!(entry.outcome, AuditOutcome::Done | AuditOutcome::Unknown);
        if may_have_acted {
            self.audit.finish(entry);
        } else {
            self.audit.finish_or_count(entry);
        }
        may_have_acted
    }

    fn entry(&self) -> AuditEntry {
        let (principal, short) = (self.principal.as_deref(), |text: &str| cut(text, NAME_BYTES_MAX));
        let roles = principal.iter().flat_map(|principal| principal.roles.iter()).take(ROLES_MAX);
        AuditEntry {
            object: self.object_in_path().map(|object| short(&object)),
            subject: principal.map(|principal| short(&principal.subject)),
            tenant: principal.map(|principal| short(&principal.tenant)),
            roles: roles.map(|role| short(role.as_str())).collect(),
            credential: principal.map(|principal| short(&principal.credential)),
            address: self.address.map(|address| address.to_canonical().to_string()),
            protocol: Some(if self.protocol == Protocol::Http { "http" } else { "grpc" }.to_owned()),
            request_id: self.request_id.as_ref().and_then(|id| id.to_str().ok()).map(short),
            ..self.audit.entry(self.operation.map_or("Unknown", Operation::name))
        }
    }

    /// The parameters in the path, or the whole path if it has no row in the table.
    fn object_in_path(&self) -> Option<String> {
        let path = self.uri.path();
        let Some(operation) = self.operation else { return Some(path.to_owned()) };
        let values: Vec<&str> =
            operation.http()?.parameters().filter_map(|name| path_parameter(path, name)).collect();
        let object = (!values.is_empty()).then(|| values.join("/"));
        // What is not the id of a token may be its secret.
        object.filter(|object| operation != Operation::RevokeToken || object.parse::<TokenId>().is_ok())
    }
}

impl Drop for Trail {
    fn drop(&mut self) {
        if let Some(entry) = self.take_begun() {
            self.record(entry);
        }
    }
}

/// An HTTP status of the same class. A call that fails before its first message has its status in the head.
fn grpc_as_http(headers: &HeaderMap) -> u16 {
    match headers.get("grpc-status").map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes())) {
        Code::Ok => 200,
        Code::Unauthenticated | Code::PermissionDenied => 403,
        Code::InvalidArgument | Code::OutOfRange | Code::ResourceExhausted | Code::Unimplemented => 400,
        _ => 500,
    }
}

fn cut(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}
