//! Routes to export, import and fork sessions.

use std::sync::Arc;

use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};
use ids::Seq;
use machine::limits;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Body, Json, Tenant,
    consistency::ReadQuery,
    parse,
    sessions::{idempotency_key, parse_id},
};
use crate::{
    app::App,
    error::{self, ApiError},
    sessions::{Started, whole_number},
};

type Reply = Result<Response, ApiError>;

/// Maximum size of an import in bytes: a history at its limit in base64, and its workflow.
pub(super) const BODY_BYTES_MAX: usize = limits::IMPORT_BYTES_MAX * 2;

pub(super) async fn export(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<ReadQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    Ok(Json(app.sessions.export(&tenant, parse_id(&id)?, query.is_stale()?).await?).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportBody {
    format: String,
    workflow: String,
    history: String,
    /// Part of the export for information only; ignored here.
    #[serde(default, rename = "session")]
    _session: Value,
}

pub(super) async fn import(State(app): State<Arc<App>>, Tenant(tenant): Tenant, body: Body) -> Reply {
    let is_too_large =
        body.as_ref().is_err_and(|rejection| rejection.status() == StatusCode::PAYLOAD_TOO_LARGE);
    if is_too_large {
        return Err(ApiError::new(
            error::TOO_LARGE,
            format!("the body exceeds the limit of {BODY_BYTES_MAX} bytes"),
        ));
    }
    let body: ImportBody = parse(body)?;
    if body.format != crate::sessions::HISTORY_FORMAT {
        let known = crate::sessions::HISTORY_FORMAT;
        return Err(ApiError::invalid(format!("format: expected {known:?}, found {:?}", body.format)));
    }
    Ok(created(&app, &app.sessions.import(&tenant, &body.workflow, &body.history).await?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForkBody {
    at: Option<Value>,
}

pub(super) async fn fork(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let key = idempotency_key(&headers)?;
    let body: ForkBody = parse(body)?;
    let at = body.at.filter(|at| !at.is_null()).map(|at| {
        whole_number(&at).map(Seq).ok_or_else(|| ApiError::invalid("at: expected the number of an event"))
    });
    Ok(created(&app, &app.sessions.fork(&tenant, parse_id(&id)?, at.transpose()?, key.as_deref()).await?))
}

fn created(app: &App, started: &Started) -> Response {
    if started.created {
        app.metrics.sessions_started.inc();
    }
    let body = json!({"id": started.id.to_string(), "status": started.status.name(),
        "durability": app.sessions.durability_of(started), "position": started.position});
    let status = if started.created { StatusCode::CREATED } else { StatusCode::OK };
    (status, Json(body)).into_response()
}
