//! Routes of agent memory.

use std::{sync::Arc, time::Duration};

use axum::extract::{Path, Query, State, rejection::QueryRejection};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Body, Json, Tenant, parse};
use crate::{
    app::App,
    error::ApiError,
    sessions::{
        Changes, Copied, FoundRecords, NamespaceInfo, NamespacePage, NewRecord, Period, RecordPage, Settings,
        VerifiedMemory,
    },
};

type Reply<T> = Result<Json<T>, ApiError>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NamespacesQuery {
    #[serde(default = "default_limit")]
    limit: usize,
    cursor: Option<String>,
}

pub(super) async fn namespaces(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    query: Result<Query<NamespacesQuery>, QueryRejection>,
) -> Reply<NamespacePage> {
    let Query(NamespacesQuery { limit, cursor }) = query?;
    app.sessions.namespaces(&tenant, cursor.as_deref(), limit).await.map(Json)
}

pub(super) async fn namespace(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<NamespaceInfo> {
    app.sessions.namespace(&tenant, &name).await.map(Json)
}

pub(super) async fn configure(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<NamespaceInfo> {
    app.sessions.configure_memory(&tenant, &name, &parse::<Settings>(body)?).await.map(Json)
}

pub(super) async fn delete_namespace(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Value> {
    app.sessions.delete_namespace(&tenant, &name).await?;
    Ok(Json(json!({})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordsQuery {
    #[serde(default)]
    prefix: String,
    #[serde(default = "default_limit")]
    limit: usize,
    cursor: Option<String>,
}

fn default_limit() -> usize {
    50
}

pub(super) async fn records(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<RecordsQuery>, QueryRejection>,
) -> Reply<RecordPage> {
    let Query(RecordsQuery { prefix, limit, cursor }) = query?;
    app.sessions.records(&tenant, &name, &prefix, cursor.as_deref(), limit).await.map(Json)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteBody {
    records: Vec<NewRecord>,
}

/// Writes records, all or none.
pub(super) async fn write(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<Value> {
    let WriteBody { records } = parse(body)?;
    let keys = app.sessions.write_records(&tenant, &name, records).await?;
    Ok(Json(json!({"keys": keys})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyQuery {
    key: String,
}

pub(super) async fn record(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<KeyQuery>, QueryRejection>,
) -> Reply<memory::Record> {
    let Query(KeyQuery { key }) = query?;
    app.sessions.record(&tenant, &name, &key).await.map(Json)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteQuery {
    key: String,
    if_version: Option<u64>,
}

pub(super) async fn delete_record(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<DeleteQuery>, QueryRejection>,
) -> Reply<Value> {
    let Query(DeleteQuery { key, if_version }) = query?;
    app.sessions.delete_record(&tenant, &name, key, if_version).await?;
    Ok(Json(json!({})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct CopyBody {
    to: String,
}

/// Copies a namespace as it is now.
pub(super) async fn copy(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<Copied> {
    let CopyBody { to } = parse(body)?;
    app.sessions.copy_memory(&tenant, &name, &to).await.map(Json)
}

/// Compares the vectors of a namespace in Redis with its records.
pub(super) async fn verify(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<VerifiedMemory> {
    app.sessions.verify_memory(&tenant, &name).await.map(Json)
}

/// Has the vectors of a namespace in Redis written again.
pub(super) async fn reindex(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Value> {
    app.sessions.reindex_memory(&tenant, &name).await?;
    Ok(Json(json!({})))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangesQuery {
    after: Option<u64>,
    #[serde(default)]
    wait_ms: u64,
}

/// What has changed in a namespace.
pub(super) async fn changes(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<ChangesQuery>, QueryRejection>,
) -> Reply<Changes> {
    let Query(ChangesQuery { after, wait_ms }) = query?;
    let _permit = (wait_ms > 0).then(|| app.wait_limit.acquire(&tenant)).transpose()?;
    let (wait, stopping) = (Duration::from_millis(wait_ms), app.stopping.clone());
    app.sessions.next_memory_changes(&tenant, &name, after, wait, stopping).await.map(Json)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UsageQuery {
    #[serde(default)]
    by: Period,
}

/// What happened in a namespace, by hour or day.
pub(super) async fn usage(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<UsageQuery>, QueryRejection>,
) -> Reply<Value> {
    let Query(UsageQuery { by }) = query?;
    let usage = app.sessions.memory_usage(&tenant, &name, by).await?;
    Ok(Json(json!({"usage": usage})))
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct SearchBody {
    text: String,
    prefix: String,
    context: String,
    metadata: Map<String, Value>,
    limit: Option<usize>,
    min_score: Option<f64>,
    half_life_ms: Option<u64>,
}

pub(super) async fn search(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<FoundRecords> {
    let SearchBody { text, prefix, context, metadata, limit, min_score, half_life_ms } = parse(body)?;
    let query = memory::Query { text, prefix, context, metadata, limit, min_score, half_life_ms };
    app.sessions.search_memory(&tenant, &name, query).await.map(Json)
}
