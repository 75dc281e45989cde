//! Makes problem details (RFC 9457) of the errors that no handler has written.

use api::error::{self, ApiError, CODES};
use axum::{
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
};

/// Maximum bytes kept of a library's error message.
const MESSAGE_BYTES_MAX: usize = 4_096;

/// Converts the plain-text errors of the web framework, such as for a malformed path, to problem details.
pub async fn from_framework(response: Response) -> Response {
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

/// Gives an error of the layers before a handler the shape that the clients of its path expect.
#[must_use]
pub fn for_path(path: &str, mut response: Response) -> Response {
    let error = response.extensions_mut().remove::<ApiError>().filter(|_| api::openai::has_path(path));
    let Some(error) = error else { return response };
    let (mut head, _) = response.into_parts();
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    head.headers.remove(header::CONTENT_LENGTH);
    (head, crate::Json(api::openai::Error::from(error).body())).into_response()
}
