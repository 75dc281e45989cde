//! Routes of schedules.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::{Path, Query, State, rejection::QueryRejection};
use machine::Schedule;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Body, Json, Tenant, parse};
use crate::{
    app::App,
    error::ApiError,
    sessions::{ScheduleInfo, SchedulePage, budget, durability, whole_number},
};

type Reply<T> = Result<Json<T>, ApiError>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    #[serde(default = "default_limit")]
    limit: usize,
    cursor: Option<String>,
}

fn default_limit() -> usize {
    50
}

pub(super) async fn list(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Reply<SchedulePage> {
    let Query(ListQuery { limit, cursor }) = query?;
    app.sessions.schedules(&tenant, cursor.as_deref(), limit).await.map(Json)
}

pub(super) async fn schedule(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<ScheduleInfo> {
    app.sessions.schedule(&tenant, &name).await.map(Json)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SetBody {
    cron: String,
    #[serde(default = "utc")]
    time_zone: String,
    workflow: String,
    #[serde(default)]
    input: Value,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    budget: Option<Value>,
    durability: Option<String>,
    #[serde(default)]
    overlap: bool,
    #[serde(default)]
    skip_missed: bool,
    #[serde(default = "no_end")]
    max_runs: Value,
}

fn utc() -> String {
    "UTC".to_owned()
}

fn no_end() -> Value {
    Value::from(0)
}

/// Creates or replaces a schedule.
pub(super) async fn set(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<ScheduleInfo> {
    let body: SetBody = parse(body)?;
    let max_runs = whole_number(&body.max_runs).filter(|runs| u32::try_from(*runs).is_ok());
    let max_runs = max_runs.ok_or_else(|| {
        ApiError::invalid(format!("max_runs: expected a whole number from 0 to {}", u32::MAX))
    })?;
    let schedule = Schedule {
        cron: body.cron,
        time_zone: body.time_zone,
        workflow: body.workflow,
        input: body.input.to_string().into(),
        labels: body.labels.into_iter().collect(),
        limits: budget(body.budget.as_ref())?,
        durability: durability(body.durability.as_deref())?,
        overlap: body.overlap,
        skip_missed: body.skip_missed,
        max_runs,
    };
    app.sessions.set_schedule(&tenant, &name, schedule).await.map(Json)
}

pub(super) async fn pause(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<ScheduleInfo> {
    app.sessions.pause_schedule(&tenant, &name).await.map(Json)
}

pub(super) async fn resume(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<ScheduleInfo> {
    app.sessions.resume_schedule(&tenant, &name).await.map(Json)
}

pub(super) async fn delete(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Value> {
    app.sessions.delete_schedule(&tenant, &name).await?;
    Ok(Json(json!({})))
}
