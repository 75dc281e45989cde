//! JSON bodies. Those of axum need a feature of `serde_json` that is not safe for untrusted input.

use api::{
    BODY_BYTES_MAX,
    error::{self, ApiError},
    sizes,
};
use axum::{
    extract::rejection::BytesRejection,
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use offload::offload;
use serde::{Deserialize, Serialize};
use workflow::payload::{self, Payload};

/// A value with a longer text is checked apart from its request.
const PARSED_BYTES_MAX: usize = BODY_BYTES_MAX / 4;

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

/// Parses a body whose field `name` is a value. A large one is returned apart, and the field then has a placeholder.
pub fn parse_with_value<T: for<'de> Deserialize<'de>>(
    body: Body,
    name: &str,
) -> Result<(T, Option<Payload>), ApiError> {
    let mut body = body?;
    if body.len() <= PARSED_BYTES_MAX {
        return Ok((parse(Ok(body))?, None));
    }
    offload(body.len(), || {
        let range = payload::field(&body, name).filter(|range| range.len() > PARSED_BYTES_MAX);
        if body.len() - range.as_ref().map_or(0, ExactSizeIterator::len) > BODY_BYTES_MAX {
            return Err(too_large_without(&body, name));
        }
        let Some(range) = range else { return Ok((parse(Ok(body))?, None)) };
        let request = parse(Ok([&body[..range.start], &b"0"[..], &body[range.end..]].concat().into()))?;
        // With the only reference to the buffer, the value can be changed in place.
        let text = std::mem::take(&mut body).slice(range);
        let value = Payload::read(text).map_err(|error| ApiError::from_json(name, &error))?;
        Ok((request, Some(value)))
    })
}

/// The error for a body that is too large apart from the fields `name`. They may be missing because it is malformed.
pub(crate) fn too_large_without(body: &[u8], name: &str) -> ApiError {
    match serde_json::from_slice::<serde::de::IgnoredAny>(body) {
        Ok(_) => sizes::too_large(&format!("the body without `{name}`"), BODY_BYTES_MAX),
        Err(error) => ApiError::from_json("body", &error.into()),
    }
}
