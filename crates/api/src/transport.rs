//! Errors as HTTP responses and as gRPC statuses.

use axum::{
    extract::rejection::{BytesRejection, QueryRejection},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use tonic::{Code, Status, metadata::MetadataMap};

use crate::{
    endpoint::BODY_BYTES_MAX,
    error::{self, ApiError},
};

/// Maximum value of `Retry-After`. Some clients give up at longer waits, others sleep through them. The minimum is
/// 1, as some clients retry in a tight loop at 0.
const RETRY_AFTER_SECONDS_MAX: u64 = 120;

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = self.response("application/problem+json", &self.problem());
        // For a layer that answers in another protocol.
        response.extensions_mut().insert(self);
        response
    }
}

impl IntoResponse for crate::openai::Error {
    fn into_response(self) -> Response {
        let mut response = self.error.response("application/json", &self.body());
        if self.is_final {
            response.headers_mut().insert("x-should-retry", HeaderValue::from_static("false"));
        }
        response
    }
}

impl ApiError {
    fn response(&self, content_type: &'static str, body: &impl serde::Serialize) -> Response {
        let mut response = (self.status(), serde_json::to_string(body).unwrap_or_default()).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(crate::headers::CODE, HeaderValue::from_static(self.code.name));
        if self.code.status == 401 {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(region) = self.lives_in {
            headers.insert(crate::headers::LIVES_IN, HeaderValue::from(region.0));
        }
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

impl From<BytesRejection> for ApiError {
    fn from(rejection: BytesRejection) -> Self {
        if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let detail = format!("the body exceeds the limit of {BODY_BYTES_MAX} bytes");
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

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let mut metadata = MetadataMap::new();
        if let Ok(name) = error.code.name.parse() {
            metadata.insert(crate::headers::CODE, name);
        }
        if let Some(region) = error.lives_in {
            metadata.insert(crate::headers::LIVES_IN, region.0.into());
        }
        if let Some(Ok(seconds)) = error.retry_after_ms.map(|ms| ms.div_ceil(1000).to_string().parse()) {
            metadata.insert("retry-after", seconds);
        }
        Self::with_metadata(grpc_code(&error), error.detail, metadata)
    }
}

/// The gRPC status code of an error.
#[must_use]
pub fn grpc_code(error: &ApiError) -> Code {
    match error.code.status {
        400 | 413 | 422 => Code::InvalidArgument,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::NotFound,
        409 => Code::FailedPrecondition,
        429 | 507 => Code::ResourceExhausted,
        421 | 503 => Code::Unavailable,
        _ => Code::Internal,
    }
}
