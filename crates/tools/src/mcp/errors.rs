//! The errors of the MCP library as failures of steps.

use rmcp::{
    ErrorData, ServiceError,
    model::ErrorCode,
    service::ClientInitializeError,
    transport::{DynamicTransportError, streamable_http_client::StreamableHttpError},
};

use crate::error::Error;

/// The code of failures that say nothing about the call, but about the server or the way to it.
pub(super) const UNAVAILABLE: &str = "mcp_unavailable";
pub(super) const REFUSED: &str = "mcp_error";
/// The code with which our own transport ends a call whose response it does not read any further.
pub(super) const TOO_LARGE: ErrorCode = ErrorCode(-31_413);

pub(super) fn from_handshake(error: &ClientInitializeError) -> Error {
    match error {
        ClientInitializeError::LegacyFallbackFailed { discover, fallback } => {
            // A server of the newest protocol refuses the handshake, even if it has only failed for a moment.
            let error = from_handshake(fallback);
            Error { is_transient: error.is_transient || from_handshake(discover).is_transient, ..error }
        }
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
    // The list that is requested after a refusal tells the next attempt which headers a tool needs now.
    let is_transient = [ErrorCode::INTERNAL_ERROR, ErrorCode::HEADER_MISMATCH].contains(&error.code);
    Error { is_transient, ..Error::permanent(REFUSED, message) }
}

fn from_transport(error: &DynamicTransportError) -> Error {
    match error.error.downcast_ref::<StreamableHttpError<Error>>() {
        Some(StreamableHttpError::Client(error)) => error.clone(),
        _ => Error::transient(UNAVAILABLE, format!("the MCP server: {}", error.error)),
    }
}
