//! Routes of workers outside the cluster, and of the queues that they serve.

use std::sync::Arc;

use api::{
    Done, Result,
    journal::JournalQuery,
    paging::Paging,
    queues::{QueueList, QueuesQuery, WorkerList, WorkersQuery},
    sessions::parse_id,
    versions::{Moved, VersionList},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    response::Response,
};

use super::{Body, Json, Tenant, large::whole, parse};
use crate::state::Gateway;

/// The connected workers.
pub(super) async fn workers(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<WorkersQuery>, QueryRejection>,
) -> Result<Json<WorkerList>> {
    let Query(WorkersQuery { limit, cursor }) = query?;
    Ok(Json(gateway.queues.list_workers(&tenant, &Paging { limit, cursor }).await))
}

/// Every queue with workers, tasks or a limit.
pub(super) async fn queues(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<QueuesQuery>, QueryRejection>,
) -> Result<Json<QueueList>> {
    let (paging, after) = query?.pages()?;
    Ok(Json(gateway.queues.list(&tenant, &paging, after).await?))
}

/// Sets or removes the limit of a queue.
pub(super) async fn set_queue(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(queue): Path<String>,
    body: Body,
) -> Result<Json<Done>> {
    gateway.queues.limit_queue(tenant, queue, &parse(body)?).await?;
    Ok(Json(Done {}))
}

/// The versions that have workers, or that sessions need.
pub(super) async fn versions(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
) -> Result<Json<VersionList>> {
    gateway.queues.list_versions(&tenant).await.map(Json)
}

/// Pins a session to another version.
pub(super) async fn move_session(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    body: Body,
) -> Result<Json<Moved>> {
    let (id, request) = (parse_id(&id)?, parse(body)?);
    gateway.queues.move_session(&tenant, id, request).await.map(Json)
}

/// What the tasks of a session have saved.
pub(super) async fn journal(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<JournalQuery>, QueryRejection>,
) -> Result<Response> {
    let (Query(query), id) = (query?, parse_id(&id)?);
    whole(&gateway, id, &gateway.sessions.reads.journal(&tenant, id, query).await?)
}
