//! The errors of the MCP library as failures of steps.

use reqwest::header::{HeaderMap, HeaderValue, RETRY_AFTER};
use rmcp::{
    ErrorData, ServiceError,
    model::ErrorCode,
    service::ClientInitializeError,
    transport::{DynamicTransportError, streamable_http_client::StreamableHttpError},
};

use crate::error::{Error, is_transient_status};

/// The code of failures that say nothing about the call, but about the server or the way to it.
pub(super) const UNAVAILABLE: &str = "mcp_unavailable";
const REFUSED: &str = "mcp_error";
/// The code with which our own transport ends a call whose response it does not read any further.
pub(super) const TOO_LARGE: ErrorCode = ErrorCode(-31_413);

pub(super) fn from_handshake(error: &ClientInitializeError) -> Error {
    match error {
        ClientInitializeError::LegacyFallbackFailed { fallback, .. } => from_handshake(fallback),
        ClientInitializeError::TransportError { error, .. } => from_transport(error),
        ClientInitializeError::JsonRpcError(error) => from_response(error),
        ClientInitializeError::NoCompatibleProtocolVersion { .. } => {
            Error::permanent(REFUSED, error.to_string())
        }
        _ => Error::transient(UNAVAILABLE, format!("cannot connect to the MCP server: {error}")),
    }
}

pub(super) fn from_request(error: &ServiceError) -> Error {
    match error {
        ServiceError::McpError(error) => from_response(error),
        ServiceError::TransportSend(error) => from_transport(error),
        ServiceError::ResponseTooLarge { max_line_length, .. } => Error::too_large(*max_line_length),
        ServiceError::TransportClosed | ServiceError::Cancelled { .. } | ServiceError::Timeout { .. } => {
            Error::transient(UNAVAILABLE, format!("the MCP server did not answer: {error}"))
        }
        _ => Error::permanent(REFUSED, format!("unusable answer of the MCP server: {error}")),
    }
}

fn from_response(error: &ErrorData) -> Error {
    if error.code == TOO_LARGE {
        return Error::permanent("output_too_large", error.message.to_string());
    }
    let message = format!("error {} from the MCP server: {}", error.code.0, error.message);
    Error { is_transient: error.code == ErrorCode::INTERNAL_ERROR, ..Error::permanent(REFUSED, message) }
}

fn from_transport(error: &DynamicTransportError) -> Error {
    let message = format!("the MCP server: {}", error.error);
    match error.error.downcast_ref::<StreamableHttpError<reqwest::Error>>() {
        Some(StreamableHttpError::Client(error)) => Error::from_transport(UNAVAILABLE, error),
        Some(StreamableHttpError::ResponseBodyTooLarge { max_size, .. }) => Error::too_large(*max_size),
        Some(StreamableHttpError::HttpStatus(error)) => {
            let pause = error.retry_after.as_deref().and_then(|pause| HeaderValue::from_str(pause).ok());
            let headers: HeaderMap = pause.map(|pause| (RETRY_AFTER, pause)).into_iter().collect();
            Error {
                code: UNAVAILABLE,
                message,
                is_transient: is_transient_status(error.status),
                retry_after: providers::retry_after(&headers).unwrap_or_default(),
            }
        }
        Some(
            StreamableHttpError::AuthRequired(_)
            | StreamableHttpError::InsufficientScope(_)
            | StreamableHttpError::UnexpectedContentType(_),
        ) => Error::permanent(REFUSED, message),
        // The library has no other place for the remaining statuses than this text.
        Some(StreamableHttpError::UnexpectedServerResponse(text)) => {
            let status = text.strip_prefix("HTTP ").and_then(|rest| rest.get(..3)?.parse().ok());
            if status.is_none_or(is_transient_status) {
                Error::transient(UNAVAILABLE, message)
            } else {
                Error::permanent(REFUSED, message)
            }
        }
        _ => Error::transient(UNAVAILABLE, message),
    }
}
