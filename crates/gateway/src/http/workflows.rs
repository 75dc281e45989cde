//! Routes of workflows.

use std::sync::Arc;

use api::{
    ApiError, Done,
    workflows::{AppliedWorkflow, ListQuery, Workflow, WorkflowList, WorkflowQuery},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{Extensions, HeaderMap},
};

use super::{Body, Json, Tenant};
use crate::{audit, pipeline::revision, state::Gateway};

type Reply<T> = Result<Json<T>, ApiError>;

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Reply<WorkflowList> {
    let Query(ListQuery { limit, cursor }) = query?;
    gateway
        .workflows
        .workflows(&tenant, cursor.as_deref().filter(|cursor| !cursor.is_empty()), limit)
        .await
        .map(Json)
}

pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<WorkflowQuery>, QueryRejection>,
) -> Reply<Workflow> {
    gateway.workflows.workflow(&tenant, &name, query?.version).await.map(Json)
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Reply<Done> {
    gateway.workflows.delete_workflow(&tenant, name, revision(&headers)?).await?;
    Ok(Json(Done {}))
}

/// Applies a workflow. The body is its source, YAML or JSON.
pub(super) async fn apply(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    headers: HeaderMap,
    request: Extensions,
    body: Body,
) -> Reply<AppliedWorkflow> {
    let body = body?;
    let source = std::str::from_utf8(&body).map_err(|error| {
        ApiError::invalid(format!("the body is not UTF-8 at byte {}", error.valid_up_to()))
    })?;
    let applied = gateway.workflows.apply_workflow(&tenant, source, revision(&headers)?).await?;
    audit::name(&request, &format!("{}@{}", applied.name, applied.version));
    Ok(Json(applied))
}
