//! Routes of schedules.

use std::sync::Arc;

use api::{
    ApiError, Done,
    schedules::{ListQuery, ScheduleInfo, SchedulePage, ScheduleRun, SetBody},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::HeaderMap,
};
use machine::Schedule;

use super::{Body, Caller, Json, Tenant, parse, sessions::idempotency_key};
use crate::{rights, state::Gateway};

type Reply<T> = Result<Json<T>, ApiError>;

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Reply<SchedulePage> {
    let Query(ListQuery { limit, cursor }) = query?;
    gateway.schedules.schedules(&tenant, cursor.as_deref(), limit).await.map(Json)
}

pub(super) async fn schedule(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<ScheduleInfo> {
    gateway.schedules.schedule(&tenant, &name).await.map(Json)
}

/// Creates or replaces a schedule.
pub(super) async fn set(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(name): Path<String>,
    body: Body,
) -> Reply<ScheduleInfo> {
    let mut schedule = Schedule::try_from(parse::<SetBody>(body)?)?;
    schedule.starter = rights::starter(&gateway, &caller).as_deref().map(str::to_owned);
    gateway.schedules.set_schedule(&caller.tenant, &name, schedule).await.map(Json)
}

pub(super) async fn pause(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<ScheduleInfo> {
    gateway.schedules.pause_schedule(&tenant, &name).await.map(Json)
}

pub(super) async fn resume(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<ScheduleInfo> {
    gateway.schedules.resume_schedule(&tenant, &name).await.map(Json)
}

pub(super) async fn run(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Reply<ScheduleRun> {
    let (starter, key) = (rights::starter(&gateway, &caller), idempotency_key(&headers)?);
    let session = gateway.schedules.run_schedule((&caller.tenant, &name), starter, key.as_deref()).await?;
    Ok(Json(ScheduleRun { session: session.into() }))
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Done> {
    gateway.schedules.delete_schedule(&tenant, &name).await?;
    Ok(Json(Done {}))
}
