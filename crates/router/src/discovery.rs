//! Documents from which a client learns a URL. They name the node that has written them, and must name the router.

use api::{ApiError, Operation, a2a, mcp};
use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use edge::Json;
use serde_json::{Map, Value};

use crate::state::read_json;

/// Lets the metadata of the MCP server, or the card of an agent, in a node's response name another origin.
pub(crate) async fn at(
    origin: &str,
    operation: Operation,
    mut response: Response,
) -> Result<Response, ApiError> {
    if response.status() != StatusCode::OK {
        return Ok(response);
    }
    let mut headers = std::mem::take(response.headers_mut());
    headers.remove(header::CONTENT_LENGTH);
    let mut document: Map<String, Value> = read_json(response).await?;
    let (field, value) = if operation == Operation::GetMcpMetadata {
        ("resource", Value::from(mcp::resource(origin)))
    } else {
        let name = document.get("name").and_then(Value::as_str).unwrap_or_default();
        ("supportedInterfaces", a2a::interfaces(origin, name))
    };
    document.insert(field.to_owned(), value);
    Ok((headers, Json(document)).into_response())
}
