//! Routes of workflows.

use std::sync::Arc;

use axum::extract::{Path, State};
use serde_json::{Value, json};

use super::{Body, Json, Tenant};
use crate::{app::App, error::ApiError, sessions::Workflow};

type Reply<T> = Result<Json<T>, ApiError>;

pub(super) async fn list(State(app): State<Arc<App>>, Tenant(tenant): Tenant) -> Reply<Value> {
    Ok(Json(json!({"workflows": app.sessions.workflows(&tenant).await?})))
}

pub(super) async fn get(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Workflow> {
    app.sessions.workflow(&tenant, &name).await.map(Json)
}

/// Applies a workflow. The body is its source, YAML or JSON.
pub(super) async fn apply(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    body: Body,
) -> Reply<Workflow> {
    let body = body?;
    let source = std::str::from_utf8(&body).map_err(|error| {
        ApiError::invalid(format!("the body is not UTF-8 at byte {}", error.valid_up_to()))
    })?;
    app.sessions.apply_workflow(&tenant, source).await.map(Json)
}
