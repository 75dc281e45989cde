//! Routes of the clusters that hold the same sessions.

use std::sync::Arc;

use api::{
    ApiError, Done, Result, error,
    health::Activity,
    standby::{Degrade, ORPHANS_MEDIA_TYPE, Promote, Promoted, Standby},
};
use axum::{
    body::Body as ResponseBody,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures_util::{StreamExt as _, stream};

use super::{Body, Json, Tenant, parse};
use crate::state::Gateway;

pub(super) async fn status(State(gateway): State<Arc<Gateway>>) -> Json<Standby> {
    Json(gateway.regions.status())
}

pub(super) async fn promote(State(gateway): State<Arc<Gateway>>, body: Body) -> Result<Json<Promoted>> {
    let request: Promote = parse(body)?;
    Box::pin(gateway.regions.promote_as(request)).await.map(Json)
}

pub(super) async fn degrade(State(gateway): State<Arc<Gateway>>, body: Body) -> Result<Json<Done>> {
    let Degrade { degraded } = parse(body)?;
    gateway.sessions.store.set_degraded(degraded).await?;
    tracing::warn!(degraded, "an operator has set whether `geo` sessions go on without another region");
    Ok(Json(Done {}))
}

pub(super) async fn orphans(State(gateway): State<Arc<Gateway>>, Tenant(tenant): Tenant) -> Result<Response> {
    let saved = gateway.regions.saved_orphans()?;
    if saved.is_empty() {
        let detail = "this node keeps no orphans: ask the node that reports `has_orphans` in /health/active";
        return Err(ApiError::new(error::NOT_FOUND, detail));
    }
    let files = service::orphans::open(&saved, &tenant, gateway.node.masters()).await?;
    let lines = stream::iter(files).flatten();
    Ok(([(header::CONTENT_TYPE, ORPHANS_MEDIA_TYPE)], ResponseBody::from_stream(lines)).into_response())
}

/// Tells load balancers which cluster takes requests.
pub(super) async fn active(State(gateway): State<Arc<Gateway>>) -> (StatusCode, Json<Activity>) {
    let activity = gateway.regions.activity(gateway.grpc_port, || gateway.cluster.not_ready());
    let activity = Activity { places_names: gateway.sessions.starts.names.are_placed(), ..activity };
    let activity = Activity { shares_state: gateway.cluster.shares_state(), ..activity };
    let status = if activity.status == "active" { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(activity))
}
