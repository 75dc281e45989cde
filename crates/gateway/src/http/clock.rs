//! The route that skips time.

use std::sync::Arc;

use api::{ApiError, clock::Skipped, error};
use axum::extract::State;

use super::{Body, Json, Tenant, parse};
use crate::state::Gateway;

pub(super) async fn skip(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    body: Body,
) -> Result<Json<Skipped>, ApiError> {
    let detail = "this node keeps real time: only `orchestra dev --skip-time` can skip it";
    let clock = gateway.skipping_clock.as_ref().ok_or_else(|| ApiError::new(error::NOT_SUPPORTED, detail))?;
    gateway.sessions.time_skips.skip(&tenant, clock, parse(body)?).await.map(Json)
}
