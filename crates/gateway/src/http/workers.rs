//! Routes of workers outside the cluster, and of the queues that they serve.

use std::sync::Arc;

use api::{
    Done, Result,
    paging::Paging,
    queues::{QueueList, QueuesQuery, WorkerList, WorkersQuery},
};
use axum::extract::{Path, Query, State, rejection::QueryRejection};

use super::{Body, Json, Tenant, parse};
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
