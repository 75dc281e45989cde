//! The lists of all regions over gRPC.

use api::{ApiError, Operation};
use axum::response::Response;
use prost::Message;
use proto::api as messages;
use serde_json::Value;
use tonic::Status;

use super::named;
use crate::{grpc, state::Gathered};

fn decode<M: Message + Default>(message: &[u8]) -> Result<M, ApiError> {
    M::decode(message).map_err(|error| ApiError::invalid(error.to_string()))
}

fn page_size(limit: u32) -> usize {
    if limit == 0 { api::sessions::default_limit() } else { limit as usize }
}

/// The same request over HTTP, if the response of the call is made of its JSON.
pub(super) fn http_target(operation: Operation, message: &[u8]) -> Result<Option<String>, ApiError> {
    let (limit, mut query) = match operation {
        Operation::ListSessions => {
            let request: messages::ListSessionsRequest = decode(message)?;
            let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
            let query = vec![
                ("cursor", request.cursor),
                ("status", request.status),
                ("workflow", request.workflow),
                ("label", request.label),
                ("parent", request.parent),
                ("since", request.since),
                ("until", request.until),
                ("active_since", request.active_since),
                ("min_duration_ms", number(request.min_duration_ms)),
                ("max_duration_ms", number(request.max_duration_ms)),
                ("text", request.text),
                ("failed_queue", request.failed_queue),
            ];
            (request.limit, query)
        }
        Operation::ListInbox => {
            let messages::ListInboxRequest { limit, cursor } = decode(message)?;
            (limit, vec![("cursor", cursor)])
        }
        _ => return Ok(None),
    };
    query.retain(|(_, value)| !value.is_empty());
    query.push(("limit", page_size(limit).to_string()));
    let query = serde_urlencoded::to_string(query).unwrap_or_default();
    Ok(operation.http().map(|route| format!("{}?{query}", route.path)))
}

/// The response of a call of [`http_target`].
pub(super) fn reply(operation: Operation, page: &Value) -> Response {
    if operation == Operation::ListInbox {
        return grpc::reply(&messages::ListInboxResponse { json: page.to_string() });
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |field: &str| page[field].as_array().into_iter().flatten();
    let session = |session: &Value| messages::Session {
        id: text(&session["id"]),
        status: text(&session["status"]),
        workflow: text(&session["workflow"]),
        created_at: text(&session["created_at"]),
        ended_at: text(&session["ended_at"]),
        json: session.to_string(),
    };
    grpc::reply(&messages::ListSessionsResponse {
        sessions: list("sessions").map(session).collect(),
        next_cursor: text(&page["next_cursor"]),
        geo_pending: list("geo_pending").map(text).collect(),
        missing_regions: list("missing_regions").map(text).collect(),
    })
}

/// Merges the responses to `ListSchedules` or `ListNamespaces`.
pub(super) async fn merge_named(
    operation: Operation,
    message: &[u8],
    gathered: Gathered<'_>,
) -> Result<Response, Status> {
    let Gathered { responses, missing: missing_regions, refusal } = gathered;
    if let Some(refusal) = refusal {
        return Ok(refusal);
    }
    let cursor = |next: String| Some(next).filter(|next| !next.is_empty());
    if operation == Operation::ListSchedules {
        let mut pages = Vec::new();
        for (region, response) in responses {
            let mut page: messages::ListSchedulesResponse = grpc::decode(response).await?;
            page.schedules.iter_mut().for_each(|schedule| schedule.region.clone_from(&region.name));
            pages.push((page.schedules, cursor(page.next_cursor)));
        }
        let limit = page_size(decode::<messages::ListSchedulesRequest>(message)?.limit);
        let (schedules, next) = named::merge(pages, limit, |schedule| &schedule.name);
        let next_cursor = next.unwrap_or_default();
        return Ok(grpc::reply(&messages::ListSchedulesResponse { schedules, next_cursor, missing_regions }));
    }
    let mut pages = Vec::new();
    for (region, response) in responses {
        let mut page: messages::ListNamespacesResponse = grpc::decode(response).await?;
        page.namespaces.iter_mut().for_each(|namespace| namespace.region.clone_from(&region.name));
        pages.push((page.namespaces, cursor(page.next_cursor)));
    }
    let limit = page_size(decode::<messages::ListNamespacesRequest>(message)?.limit);
    let (namespaces, next) = named::merge(pages, limit, |namespace| &namespace.name);
    let next_cursor = next.unwrap_or_default();
    Ok(grpc::reply(&messages::ListNamespacesResponse { namespaces, next_cursor, missing_regions }))
}
