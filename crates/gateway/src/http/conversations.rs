//! Routes of named conversations.

use std::sync::Arc;

use api::{
    ApiError, Done,
    conversations::{Conversation, ConversationPage, ConversationsQuery, ExchangesQuery},
    error,
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    response::{IntoResponse as _, Response},
};

use super::{Json, Tenant};
use crate::state::Gateway;

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<ConversationsQuery>, QueryRejection>,
) -> Result<Json<ConversationPage>, ApiError> {
    let Query(ConversationsQuery { limit, cursor }) = query?;
    gateway.sessions.conversations.list(&tenant, cursor.as_deref(), limit).await.map(Json)
}

pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Result<Json<Conversation>, ApiError> {
    gateway.sessions.conversations.get(&tenant, &name).await.map(Json)
}

pub(super) async fn exchanges(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
    query: Result<Query<ExchangesQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let page = gateway.sessions.conversations.exchanges(&tenant, &name, query).await?;
    // A page may have whole files.
    let writing = tokio::task::spawn_blocking(move || Json(page).into_response());
    writing.await.map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(name): Path<String>,
) -> Result<Json<Done>, ApiError> {
    gateway.sessions.conversations.delete(&tenant, &name).await?;
    Ok(Json(Done {}))
}
