//! API errors: RFC 9457 problem details over HTTP, a status with a code over gRPC.

use http::StatusCode;
use machine::{
    Refusal,
    limits::{MAP_ITEMS_MAX, MEMORIES_PER_COMMAND},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a request.
pub type Result<T, E = ApiError> = std::result::Result<T, E>;

/// A stable error code with its HTTP status and meaning.
#[derive(Debug, PartialEq, Eq)]
pub struct Code {
    /// The code.
    pub name: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// What it means, and what to do.
    pub meaning: &'static str,
}

macro_rules! codes {
    ($($constant:ident = $name:literal, $status:literal, $meaning:literal;)*) => {
        $(
            #[doc = $meaning]
            pub const $constant: &Code = &Code { name: $name, status: $status, meaning: $meaning };
        )*

        /// Every code of the API.
        pub const CODES: &[&Code] = &[$($constant),*];
    };
}

codes! {
    INVALID_REQUEST = "invalid_request", 400, "The request is malformed. The detail names the field and what was expected.";
    INVALID_WORKFLOW = "invalid_workflow", 422, "The workflow does not compile. The detail names file, line and column.";
    INVALID_SCHEDULE = "invalid_schedule", 422, "The cron pattern or the time zone of a schedule is invalid, or the pattern matches no time. The detail says what was expected.";
    INVALID_START = "invalid_start", 422, "The fields that say when the session may begin contradict each other, or its id. The detail names them.";
    NUMBER_TOO_LONG = "number_too_long", 422, "An integer has more than 64 bits and would lose precision. The detail says where it is: put it in quotes.";
    NOT_SUPPORTED = "not_supported", 400, "The field or value is valid, but this version does not support it.";
    UNSUPPORTED_PARAMETER = "unsupported_parameter", 400, "A parameter of an OpenAI-compatible request is not supported. The detail names it: leave it out.";
    CALL_REFUSED = "call_refused", 400, "No model accepts the OpenAI-compatible request. The body has the code of the failure, and the vendor's reason.";
    UNAUTHENTICATED = "unauthenticated", 401, "The request has no valid bearer token.";
    BUDGET_EXCEEDED = "budget_exceeded", 402, "The session of an OpenAI-compatible request has reached a limit, or its tenant the monthly budget. The detail names it.";
    FORBIDDEN = "forbidden", 403, "The token is valid but does not allow this request, or the request was sent by a web page of another site. The detail says which.";
    UNSUPPORTED_TYPE = "unsupported_type", 415, "The `Content-Type` of the body is not accepted. Send JSON, or YAML for a workflow.";
    NOT_FOUND = "not_found", 404, "The resource does not exist, belongs to another tenant, or is past its retention.";
    METHOD_NOT_ALLOWED = "method_not_allowed", 405, "The path exists but does not support this method. `Allow` lists those that it supports.";
    UNKNOWN_WORKFLOW = "unknown_workflow", 404, "No workflow has this name. Create it with `orchestra workflows apply FILE`.";
    MODEL_NOT_FOUND = "model_not_found", 404, "No role, model or exposed workflow has this name. `GET /v1/models` lists them.";
    KEY_REUSED = "idempotency_key_reused", 409, "The idempotency key has already been used for a different request, or for a session that has been removed since.";
    ID_REUSED = "id_reused", 409, "The session id has already been used for a different session.";
    LOCKED = "locked", 409, "The lock that the session needs is held. The detail names the session that got it last. Repeat the request later.";
    ALREADY_ENDED = "already_ended", 409, "The session has ended.";
    UPDATE_REFUSED = "update_refused", 409, "The handler of the session has refused the update. The detail is its reason.";
    NOT_FAILED = "not_failed", 409, "Only a failed session can be retried.";
    NOT_ENDED = "not_ended", 409, "Only a session that has ended can be deleted. Cancel it first.";
    NOT_PAUSED = "not_paused", 409, "Only a session that has paused or failed at a limit of its budget can be resumed.";
    STILL_EXCEEDED = "still_exceeded", 409, "The session would still be at a limit, so nothing was decided. The detail names the limit: raise it further.";
    HAS_PARENT = "has_parent", 409, "The session is a child. Retry or resume its parent instead; it can be retried or deleted once the parent no longer needs it.";
    NOT_AWAITING_APPROVAL = "not_awaiting_approval", 409, "No step is waiting for approval, or several are and the request names none.";
    ALREADY_DECIDED = "already_decided", 409, "The step or the pause has already been decided. For a step, the detail says how, and by whom. A decision that could be meant for an earlier one must name its `digest` or its `pause`.";
    APPROVAL_CHANGED = "approval_changed", 409, "The value that waits for approval is not the one whose digest the decision names. Nothing was decided: look at the value again.";
    CONFLICT = "conflict", 409, "The current state of the cluster does not allow this. The detail says why.";
    SIGNALS_FULL = "signals_full", 429, "Too many signals are queued that no step has received yet.";
    TOO_LARGE = "too_large", 413, "A value exceeds the limit in the detail. A URL gets 414, and headers 431.";
    OVERLOADED = "overloaded", 429, "The node has more work than it can do, or too many requests are waiting. Retry after `Retry-After` seconds.";
    CAPACITY_EXCEEDED = "capacity_exceeded", 429, "A limit in `[capacity]` of the configuration is reached. The detail names it. Retry after `Retry-After` seconds, if that is given.";
    QUOTA_EXCEEDED = "quota_exceeded", 429, "The tenant has reached one of its quotas. The detail names it, its use and when it has room again. Retry after `Retry-After` seconds, if that is given.";
    TENANT_SUSPENDED = "tenant_suspended", 403, "An administrator has suspended or deleted the tenant. The detail says when, and what it may still do.";
    RATE_LIMITED = "rate_limited", 429, "The tenant or the client address has exceeded its request rate. Retry after `Retry-After` seconds; `RateLimit` reports the remaining quota.";
    WRITES_STOPPED = "writes_stopped", 507, "The node accepts no writes, for example because its disk is full. No data was lost; writes resume automatically.";
    STANDBY = "standby", 421, "This cluster is a standby. Send the request to the cluster that owns the sessions; `GET /v1/standby` shows the state of both.";
    WRONG_REGION = "wrong_region", 421, "Nothing was done, because the request belongs to another region. The detail says why. Routers find that region by themselves, and name the nearest one in the header `Orchestra-Nearest`.";
    NOT_COPIED = "geo_pending", 503, "The session is to survive the loss of a region, and no other region has its latest state yet. The request may have been applied: repeat it, with the same idempotency key.";
    UNAVAILABLE = "unavailable", 503, "The shard has no leader at the moment, or the node is stopping. Retry the request: with an idempotency key this is safe.";
    REGION_UNAVAILABLE = "region_unavailable", 503, "No node of the region takes requests, as far as the router knows. Retry the request, or start the session in another region.";
    CALL_FAILED = "call_failed", 502, "The session of an OpenAI-compatible request has no answer. The body has the code of its failure, and `X-Request-Id` its id.";
    INTERNAL = "internal", 500, "Stored data cannot be read. See the log of the node.";
}

/// An error of the API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {detail}", code.name)]
pub struct ApiError {
    /// The stable code.
    pub code: &'static Code,
    /// What is wrong with this particular request.
    pub detail: String,
    /// When to retry, in milliseconds.
    pub retry_after_ms: Option<u64>,
    /// For `wrong_region`: the region in which a name of the request lives.
    pub lives_in: Option<ids::RegionId>,
}

impl ApiError {
    /// An error that names no time to retry.
    pub fn new(code: &'static Code, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), retry_after_ms: None, lives_in: None }
    }

    /// The request is malformed.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(INVALID_REQUEST, detail)
    }

    /// An error in JSON that a client sent.
    pub fn from_json(what: &str, error: &workflow::json::Error) -> Self {
        let code = match error {
            workflow::json::Error::Unreadable(_) => INVALID_REQUEST,
            workflow::json::Error::LongNumber { .. } => NUMBER_TOO_LONG,
        };
        Self::new(code, format!("{what}: {error}"))
    }

    /// A JSON text was not parsed, for its depth or for the memory that this would take.
    pub fn from_footprint(what: &str, error: &workflow::footprint::TooLarge) -> Self {
        Self::new(if error.is_too_deep() { INVALID_REQUEST } else { TOO_LARGE }, format!("{what}: {error}"))
    }

    /// This version cannot do what the request asks for.
    pub fn not_supported(what: &str) -> Self {
        Self::new(NOT_SUPPORTED, format!("{what} is not supported in this version"))
    }

    /// The node is stopping.
    pub fn stopping() -> Self {
        Self::new(UNAVAILABLE, "the node is stopping; ask another one")
    }

    /// The node belongs to a standby.
    pub fn standby() -> Self {
        Self::new(STANDBY, "another cluster owns the sessions; this one is its standby")
    }

    /// Something does not exist, as far as the client may know.
    pub fn not_found(what: impl std::fmt::Display) -> Self {
        Self::new(NOT_FOUND, format!("there is no {what}"))
    }

    /// The refusal of a request without a valid token.
    pub fn unauthenticated() -> Self {
        Self::new(UNAUTHENTICATED, "expected the header `Authorization: Bearer <token>` with a valid token")
    }

    /// The feature level of the cluster is too low. `what` begins the message, as in "degrading needs".
    pub fn needs_level(what: &str) -> Self {
        Self::new(NOT_SUPPORTED, format!("{what} a higher feature level: run `orchestra cluster finalize`"))
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.code.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The error as the body of an HTTP response.
    #[must_use]
    pub fn problem(&self) -> Problem {
        Problem {
            kind: format!("/errors/{}", self.code.name),
            title: self.status().canonical_reason().unwrap_or_default().to_owned(),
            status: self.code.status,
            code: self.code.name.to_owned(),
            detail: self.detail.clone(),
            retry_after_ms: self.retry_after_ms,
        }
    }
}

/// An error, as problem details (RFC 9457).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    /// The path of a page that explains the code.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the HTTP status.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// The stable code, for programs.
    pub code: String,
    /// What is wrong with this particular request, for people.
    pub detail: String,
    /// How long to wait before a retry.
    pub retry_after_ms: Option<u64>,
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::UnknownSession(id) => Self::not_found(format!("session {id}")),
            Refusal::UnknownDefinition(hash) => Self::new(
                UNAVAILABLE,
                format!("definition {hash} is not in the shard yet; retry the request"),
            ),
            Refusal::InvalidDefinition => Self::new(INVALID_WORKFLOW, "the graph of the workflow is invalid"),
            Refusal::KeyReused(id) => {
                let detail = format!(
                    "the idempotency key has already been used for a different request of session {id}"
                );
                Self::new(KEY_REUSED, detail)
            }
            Refusal::IdReused(id) => {
                Self::new(ID_REUSED, format!("session {id} was started by a different request"))
            }
            Refusal::Locked(id) => Self::new(LOCKED, format!("the lock is held: session {id} got it last")),
            Refusal::Ended(id) => Self::new(ALREADY_ENDED, format!("session {id} has ended")),
            Refusal::NotFailed(id) => Self::new(NOT_FAILED, format!("session {id} has not failed")),
            Refusal::NotEnded(id) => Self::new(NOT_ENDED, format!("session {id} has not ended")),
            Refusal::NotPaused(id) => Self::new(NOT_PAUSED, format!("session {id} is not in this pause")),
            Refusal::Exceeded(reason) if reason.is_tenant_budget() => Self::new(
                STILL_EXCEEDED,
                "the session waits for the monthly budget of its tenant, and goes on by itself next month, or once an \
                 administrator has raised that with `orchestra budgets set`",
            ),
            Refusal::Exceeded(reason) => {
                let (spent, limit, unit) = (reason.spent, reason.limit, reason.unit());
                Self::new(
                    STILL_EXCEEDED,
                    format!("{spent} of {limit} {unit} would be spent: raise that limit further"),
                )
            }
            Refusal::HasParent(id) => Self::new(
                HAS_PARENT,
                format!("it is a child of session {id}: retry, resume or delete that one"),
            ),
            Refusal::NotAwaitingApproval { waiting } => {
                let detail = format!("{waiting} steps are waiting for approval; name one with `step`");
                Self::new(NOT_AWAITING_APPROVAL, detail)
            }
            Refusal::TooLarge { what, limit } => Self::new(TOO_LARGE, exceeded(&what, limit)),
            Refusal::NotReplayable(seq) => Self::invalid(format!(
                "history: event {} does not follow from the events before it under the rules of this release",
                seq.0
            )),
            Refusal::OtherVersion { key, version: 0 } => {
                Self::new(CONFLICT, format!("there is no record {key:?}"))
            }
            Refusal::OtherVersion { key, version } => {
                Self::new(CONFLICT, format!("record {key:?} has version {version}"))
            }
            Refusal::MissingChunk(_) => Self::new(
                UNAVAILABLE,
                "a part of a large value was removed before it was used; retry the request",
            ),
            Refusal::NotCorrectable { step, reason } => {
                Self::new(CONFLICT, format!("step `{step}` {reason}"))
            }
            Refusal::SignalsFull => {
                Self::new(SIGNALS_FULL, "too many signals are queued that no step has received yet")
            }
            Refusal::NameInUse => Self::new(CONFLICT, "the name is in use"),
            Refusal::ClaimedBy(_)
            | Refusal::NameNotHeld
            | Refusal::Stale { .. }
            | Refusal::WrongResolution
            | Refusal::WrongPosition { .. } => {
                Self::new(UNAVAILABLE, "the state changed in the meantime; retry the request")
            }
        }
    }
}

/// What the state machine counts. It measures all else in bytes, and its refusals, which are stored, have no unit.
const COUNTED: [&str; 16] = [
    "calls",
    "chunks",
    "closed waits",
    "definitions",
    "events",
    "keys",
    "labels",
    "labels of the ledger",
    "queues and live tools",
    "queues with a limit",
    "retries",
    "salvaged calls",
    "schedules of a tenant in one shard",
    "sessions",
    "steps",
    "vectors",
];

/// Describes a [`Refusal::TooLarge`], with the unit of its limit.
fn exceeded(what: &str, limit: u64) -> String {
    // These two have a limit on their number, and another on their size.
    let is_counted = COUNTED.contains(&what)
        || [("records", MEMORIES_PER_COMMAND as u64), ("items", MAP_ITEMS_MAX as u64)]
            .contains(&(what, limit));
    let has_unit = ["number of", "depth of", "limit of", "in bytes"].iter().any(|unit| what.contains(unit));
    let (before, after) = match (is_counted, has_unit) {
        (true, _) => ("the number of ", ""),
        (false, true) => ("", ""),
        (false, false) => ("", " bytes"),
    };
    format!("{before}{what} exceeds the limit of {limit}{after}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_whether_its_limit_is_a_size_or_a_number() {
        let detail =
            |what: &str, limit| ApiError::from(Refusal::TooLarge { what: what.into(), limit }).detail;
        assert_eq!(detail("label", 128), "label exceeds the limit of 128 bytes");
        assert_eq!(detail("labels", 32), "the number of labels exceeds the limit of 32");
        assert_eq!(detail("number of scores", 9), "number of scores exceeds the limit of 9");
        assert!(detail("records", MEMORIES_PER_COMMAND as u64).starts_with("the number of records"));
        assert!(detail("records", machine::limits::MEMORY_UPDATE_BYTES_MAX as u64).ends_with(" bytes"));
    }
}
