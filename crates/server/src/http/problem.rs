//! RFC 9457 problem details.

use axum::{
    extract::rejection::{BytesRejection, QueryRejection},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};

use crate::error::{self, ApiError, CODES};

/// Maximum value of `Retry-After`. Some clients give up at longer waits, others sleep through them. The minimum is
/// 1, as some clients retry in a tight loop at 0.
const RETRY_AFTER_SECONDS_MAX: u64 = 120;
/// Maximum bytes kept of a library's error message.
const MESSAGE_BYTES_MAX: usize = 4_096;

impl ApiError {
    fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.code.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub(super) fn problem(&self) -> Value {
        json!({
            "type": format!("/errors/{}", self.code.name),
            "title": self.status().canonical_reason(),
            "status": self.code.status,
            "code": self.code.name,
            "detail": self.detail,
            "retry_after_ms": self.retry_after_ms,
        })
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status(), self.problem().to_string()).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(ms) = self.retry_after_ms {
            let seconds = ms.div_ceil(1000).clamp(1, RETRY_AFTER_SECONDS_MAX);
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        } else if matches!(self.code.status, 409 | 500) {
            // Clients made for the APIs of model providers retry these, unless they are told not to.
            headers.insert("x-should-retry", HeaderValue::from_static("false"));
        }
        response
    }
}

/// Converts the plain-text errors of the web framework, such as for a malformed path, to problem details.
pub(super) async fn from_framework(response: Response) -> Response {
    let status = response.status();
    let is_ours = |value: &HeaderValue| value.as_bytes().starts_with(b"application/");
    if !status.is_client_error() || response.headers().get(header::CONTENT_TYPE).is_some_and(is_ours) {
        return response;
    }
    let (parts, body) = response.into_parts();
    let message = axum::body::to_bytes(body, MESSAGE_BYTES_MAX).await.unwrap_or_default();
    let detail = String::from_utf8_lossy(&message).into_owned();
    let code =
        CODES.iter().find(|code| code.status == status.as_u16()).copied().unwrap_or(error::INVALID_REQUEST);
    let mut problem = ApiError::new(code, detail).into_response();
    *problem.status_mut() = status;
    for (name, value) in &parts.headers {
        if !problem.headers().contains_key(name) && name != header::CONTENT_LENGTH {
            problem.headers_mut().append(name.clone(), value.clone());
        }
    }
    problem
}

impl From<BytesRejection> for ApiError {
    fn from(rejection: BytesRejection) -> Self {
        if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let detail = format!("the body exceeds the limit of {} bytes", super::BODY_BYTES_MAX);
            Self::new(error::TOO_LARGE, detail)
        } else {
            Self::invalid(rejection.body_text())
        }
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}
