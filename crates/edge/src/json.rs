//! JSON bodies. Those of axum need a feature of `serde_json` that is not safe for untrusted input.

use std::{collections::BTreeMap, ops::Range};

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
use workflow::{
    json::DEPTH_MAX,
    payload::{self, Payload},
};

/// A value with a longer text is checked apart from its request.
const PARSED_BYTES_MAX: usize = BODY_BYTES_MAX / 4;
/// Stands for a value that is returned apart.
const PLACEHOLDER: &[u8] = b"0";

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
    workflow::footprint::check(text.as_bytes()).map_err(|large| ApiError::from_footprint("body", &large))?;
    workflow::json::parse(text.as_bytes()).map_err(|error| ApiError::from_json("body", &error))
}

/// Parses a body whose field `name` is a value. A large or deep one is returned apart, and the field then has a
/// placeholder.
pub fn parse_with_value<T: for<'de> Deserialize<'de>>(
    body: Body,
    name: &str,
) -> Result<(T, Option<Payload>), ApiError> {
    let mut body = body?;
    if body.len() <= PARSED_BYTES_MAX {
        match parse(Ok(body.clone())) {
            // The request around a value does not count towards its depth.
            Err(_) if payload::depth(&body) > DEPTH_MAX => {}
            parsed => return Ok((parsed?, None)),
        }
    }
    offload(body.len(), || {
        let is_apart = |value: &[u8]| value.len() > PARSED_BYTES_MAX || payload::depth(value) >= DEPTH_MAX;
        let range = payload::field(&body, name).filter(|range| is_apart(&body[range.clone()]));
        if body.len() - range.as_ref().map_or(0, ExactSizeIterator::len) > BODY_BYTES_MAX {
            return Err(too_large_without(&body, name));
        }
        let Some(range) = range else { return Ok((parse(Ok(body))?, None)) };
        lift(std::mem::take(&mut body), range, name)
    })
}

/// Like [`parse_with_value`] for a value within nested objects. The rest of the body may have any size.
pub fn parse_with_value_at<T: for<'de> Deserialize<'de>>(
    body: Body,
    path: impl FnOnce(&[u8]) -> &'static [&'static str],
) -> Result<(T, Option<Payload>), ApiError> {
    let body = body?;
    if body.len() <= PARSED_BYTES_MAX {
        match parse(Ok(body.clone())) {
            Err(_) if payload::depth(&body) > DEPTH_MAX => {}
            parsed => return Ok((parsed?, None)),
        }
    }
    offload(body.len(), move || {
        let path = path(&body);
        let range = path.iter().try_fold(0..body.len(), |outer, name| {
            let inner = payload::field(&body[outer.clone()], name)?;
            Some(outer.start + inner.start..outer.start + inner.end)
        });
        let is_apart =
            |value: &[u8]| value.len() > PARSED_BYTES_MAX || payload::depth(value) + path.len() > DEPTH_MAX;
        match range.filter(|range| is_apart(&body[range.clone()])) {
            Some(range) => lift(body, range, &path.join(".")),
            None => Ok((parse(Ok(body))?, None)),
        }
    })
}

/// Parses a body with a placeholder in a range, and checks the value that is there.
fn lift<T: for<'de> Deserialize<'de>>(
    body: Bytes,
    range: Range<usize>,
    name: &str,
) -> Result<(T, Option<Payload>), ApiError> {
    let request = parse(Ok([&body[..range.start], PLACEHOLDER, &body[range.end..]].concat().into()))?;
    // With the only reference to the buffer, the value can be changed in place.
    let text = body.slice(range);
    drop(body);
    Ok((request, Some(Payload::read(text).map_err(|error| ApiError::from_json(name, &error))?)))
}

/// The unchecked texts of some fields, by name.
pub type LargeFields = BTreeMap<String, Bytes>;

/// Parses an object. Its large lists and objects are returned apart, and their fields have placeholders.
pub fn parse_apart<T: for<'de> Deserialize<'de>>(body: &Bytes) -> Result<(T, LargeFields), ApiError> {
    let (mut rest, mut at, mut large) = (Vec::new(), 0, LargeFields::new());
    for (key, value) in payload::fields(body) {
        let Ok(name) = serde_json::from_slice::<String>(&body[key]) else { break };
        if value.len() > PARSED_BYTES_MAX && matches!(body[value.start], b'[' | b'{') {
            rest.extend_from_slice(&body[at..value.start]);
            rest.extend_from_slice(PLACEHOLDER);
            at = value.end;
            large.insert(name, body.slice(value));
        } else {
            // The last field of a name counts.
            large.remove(&name);
        }
    }
    rest.extend_from_slice(&body[at..]);
    Ok((parse(Ok(rest.into()))?, large))
}

/// The error for a body that is too large apart from the fields `name`. They may be missing because it is malformed.
pub(crate) fn too_large_without(body: &[u8], name: &str) -> ApiError {
    match serde_json::from_slice::<serde::de::IgnoredAny>(body) {
        Ok(_) => sizes::too_large(&format!("the body without `{name}`"), BODY_BYTES_MAX),
        Err(error) => ApiError::from_json("body", &error.into()),
    }
}
