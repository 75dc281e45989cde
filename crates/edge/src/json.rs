//! JSON bodies. Those of axum need a feature of `serde_json` that is not safe for untrusted input.

use api::error::{self, ApiError};
use axum::{
    extract::rejection::BytesRejection,
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A response with a value as its body.
pub struct Json<T>(pub T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
        match serde_json::to_vec(&self.0) {
            Ok(body) => (content_type, body).into_response(),
            Err(error) => ApiError::new(error::INTERNAL, error.to_string()).into_response(),
        }
    }
}

/// The body of a request.
pub type Body = Result<Bytes, BytesRejection>;

/// Parses a body; an empty one is `{}`. Unknown fields are errors that name their position.
pub fn parse<T: for<'de> Deserialize<'de>>(body: Body) -> Result<T, ApiError> {
    let body = body?;
    let text = std::str::from_utf8(&body).map_err(|error| {
        ApiError::invalid(format!("the body is not UTF-8 at byte {}", error.valid_up_to()))
    })?;
    let text = match text.trim_start() {
        "" => "{}",
        // A list would be read as the fields of an object, in order.
        list if list.starts_with('[') => {
            return Err(ApiError::invalid("body: expected an object, found a list"));
        }
        _ => text,
    };
    workflow::footprint::check(text.as_bytes())
        .map_err(|large| ApiError::new(error::TOO_LARGE, format!("body: {large}")))?;
    workflow::json::parse(text.as_bytes()).map_err(|error| ApiError::from_json("body", &error))
}
