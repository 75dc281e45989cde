//! The errors of A2A.

use api::{ApiError, error};
use axum::{http::StatusCode, response::Response};
use ids::SessionId;
use serde_json::{Value, json};

use crate::http::json_rpc::{Error, INVALID_PARAMS};

/// For a caller that lacks a right. The specification leaves that code to the server.
const DENIED: i32 = -32000;

pub(super) type Result<T, E = Fault> = std::result::Result<T, E>;

/// An error of JSON-RPC, with details in the form of A2A.
pub(super) struct Fault(Error);

impl Fault {
    fn new(code: i32, reason: &str, message: impl Into<String>) -> Self {
        let error = Error::refused(code, message).with_status(StatusCode::OK);
        Self(error.with_data(details(reason, "a2a-protocol.org")))
    }

    pub(super) fn task_not_found(task: &str) -> Self {
        let task = &task[..task.floor_char_boundary(machine::limits::NAME_BYTES_MAX)];
        Self::new(-32001, "TASK_NOT_FOUND", format!("the agent has no task {task:?}"))
    }

    pub(super) fn not_cancelable(task: SessionId) -> Self {
        Self::new(-32002, "TASK_NOT_CANCELABLE", format!("task {task} has ended"))
    }

    pub(super) fn no_push_notifications() -> Self {
        let message = "the agent sends no push notifications; use SubscribeToTask or GetTask";
        Self::new(-32003, "PUSH_NOTIFICATION_NOT_SUPPORTED", message)
    }

    pub(super) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(-32004, "UNSUPPORTED_OPERATION", message)
    }

    pub(super) fn unsupported_content(message: String) -> Self {
        Self::new(-32005, "CONTENT_TYPE_NOT_SUPPORTED", message)
    }

    pub(super) fn unsupported_version() -> Self {
        let message = "the agent speaks only version 1.0; expected the header `A2A-Version: 1.0`";
        Self::new(-32009, "VERSION_NOT_SUPPORTED", message)
    }

    pub(super) fn unknown_method(method: &str) -> Self {
        Self(Error::unknown_method(method).with_status(StatusCode::OK))
    }

    pub(super) fn message(&self, id: &Value) -> Value {
        let mut message = self.0.message(id);
        message["id"] = id.clone();
        message
    }

    pub(super) fn response(self, id: &Value) -> Response {
        let message = self.message(id);
        self.0.response_with(message)
    }
}

fn details(reason: &str, domain: &str) -> Value {
    json!([{"@type": "type.googleapis.com/google.rpc.ErrorInfo", "reason": reason, "domain": domain}])
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl From<ApiError> for Fault {
    fn from(error: ApiError) -> Self {
        let code = if error.code.status == 403 { DENIED } else { INVALID_PARAMS };
        let status =
            if error.code == error::UNKNOWN_WORKFLOW { StatusCode::NOT_FOUND } else { StatusCode::OK };
        let data = details(&error.code.name.to_ascii_uppercase(), "orchestra");
        Self(Error::of_api(error, code).with_status(status).with_data(data))
    }
}
