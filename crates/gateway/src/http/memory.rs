//! Routes of agent memory.

use std::sync::Arc;

use api::{
    ApiError, Done,
    memory::{
        Changes, ChangesQuery, Copied, CopyBody, DeleteQuery, Document, FoundRecords, ImportedDocument,
        KeyQuery, MemoryUsage, NamespaceInfo, NamespacePage, NamespacesQuery, Record, RecordPage,
        RecordsQuery, SearchBody, Settings, UsageQuery, VerifiedMemory, WriteBody, WrittenRecords,
    },
};
use axum::extract::{Path, Query, State, rejection::QueryRejection};
use offload::offload;

use super::{Body, Json, Tenant, large, parse};
use crate::state::Gateway;

type Reply<T> = Result<Json<T>, ApiError>;

pub(super) async fn namespaces(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<NamespacesQuery>, QueryRejection>,
) -> Reply<NamespacePage> {
    let Query(NamespacesQuery { limit, cursor }) = query?;
    gateway.memory.namespaces(&tenant, cursor.as_deref(), limit).await.map(Json)
}

pub(super) async fn namespace(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<NamespaceInfo> {
    gateway.memory.namespace(&tenant, &name).await.map(Json)
}

pub(super) async fn configure(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<NamespaceInfo> {
    gateway.memory.configure_memory(&tenant, &name, &parse::<Settings>(body)?).await.map(Json)
}

pub(super) async fn delete_namespace(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Done> {
    gateway.memory.delete_namespace(&tenant, &name).await?;
    Ok(Json(Done {}))
}

pub(super) async fn records(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<RecordsQuery>, QueryRejection>,
) -> Reply<RecordPage> {
    let Query(RecordsQuery { prefix, limit, cursor }) = query?;
    gateway.memory.records(&tenant, &name, &prefix, cursor.as_deref(), limit).await.map(Json)
}

/// Writes records, all or none.
pub(super) async fn write(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<WrittenRecords> {
    let WriteBody { records } = parse(body)?;
    let keys = gateway.memory.write_records(&tenant, &name, records).await?;
    Ok(Json(WrittenRecords { keys }))
}

pub(super) async fn import_document(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<ImportedDocument> {
    let body = body?;
    let document: Document =
        offload(body.len(), || large::charge_parsing(&body).and_then(|()| parse(Ok(body))))?;
    Box::pin(gateway.memory.import_document(&tenant, &name, document)).await.map(Json)
}

pub(super) async fn record(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<KeyQuery>, QueryRejection>,
) -> Reply<Record> {
    let Query(KeyQuery { key }) = query?;
    gateway.memory.record(&tenant, &name, &key).await.map(Json)
}

pub(super) async fn delete_record(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<DeleteQuery>, QueryRejection>,
) -> Reply<Done> {
    let Query(DeleteQuery { key, if_version }) = query?;
    gateway.memory.delete_record(&tenant, &name, key, if_version).await?;
    Ok(Json(Done {}))
}

/// Copies a namespace as it is now.
pub(super) async fn copy(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<Copied> {
    let CopyBody { to } = parse(body)?;
    gateway.memory.copy_memory(&tenant, &name, &to).await.map(Json)
}

/// Compares the vectors of a namespace in Redis with its records.
pub(super) async fn verify(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<VerifiedMemory> {
    gateway.memory.verify_memory(&tenant, &name).await.map(Json)
}

/// Has the vectors of a namespace in Redis written again.
pub(super) async fn reindex(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Reply<Done> {
    gateway.memory.reindex_memory(&tenant, &name).await?;
    Ok(Json(Done {}))
}

/// What has changed in a namespace.
pub(super) async fn changes(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<ChangesQuery>, QueryRejection>,
) -> Reply<Changes> {
    let Query(query) = query?;
    gateway.memory.next_memory_changes(&tenant, &name, query).await.map(Json)
}

/// What happened in a namespace, by hour or day.
pub(super) async fn usage(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<UsageQuery>, QueryRejection>,
) -> Reply<MemoryUsage> {
    let Query(UsageQuery { by }) = query?;
    let usage = gateway.memory.memory_usage(&tenant, &name, by).await?;
    Ok(Json(MemoryUsage { usage }))
}

pub(super) async fn search(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    body: Body,
) -> Reply<FoundRecords> {
    let query: SearchBody = parse(body)?;
    gateway.memory.search_memory(&tenant, &name, query).await.map(Json)
}
