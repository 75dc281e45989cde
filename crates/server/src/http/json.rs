//! JSON responses. Those of axum need a feature of `serde_json` that is not safe for untrusted input.

use axum::{
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;

use crate::error::{self, ApiError};

/// A response with a value as its body.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
        match serde_json::to_vec(&self.0) {
            Ok(body) => (content_type, body).into_response(),
            Err(error) => ApiError::new(error::INTERNAL, error.to_string()).into_response(),
        }
    }
}
