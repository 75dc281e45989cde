//! Routes of a pair of clusters.

use std::sync::Arc;

use axum::{
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Admin, Body, Json, Tenant, parse};
use crate::{app::App, error::ApiError, partner};

pub(super) async fn status(State(app): State<Arc<App>>, _tenant: Tenant) -> Json<Value> {
    Json(partner::status(&app))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Promote {
    #[serde(default)]
    force: bool,
}

/// Makes this cluster the owner of all shards. Idempotent.
pub(super) async fn promote(
    State(app): State<Arc<App>>,
    _admin: Admin,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    let Promote { force } = parse(body)?;
    partner::promote(&app, force).await.map(Json)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Degrade {
    degraded: bool,
}

/// Sets whether `geo` sessions go on without waiting for another cluster.
pub(super) async fn degrade(
    State(app): State<Arc<App>>,
    _admin: Admin,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    let Degrade { degraded } = parse(body)?;
    app.sessions.set_degraded(degraded).await?;
    tracing::warn!(degraded, "an operator has set whether `geo` sessions go on without another region");
    Ok(Json(json!({})))
}

/// Tells load balancers which cluster of a pair takes requests.
pub(super) async fn active(State(app): State<Arc<App>>) -> Response {
    let (role, errors) = (partner::role(&app), app.sessions.not_ready());
    let lag = partner::lag(&app);
    let is_active = role == "owner" && errors.is_empty();
    let body = Json(json!({"status": if is_active { "active" } else { "not active" }, "role": role,
        "region": app.sessions.node().identity().region.0, "grpc_port": app.grpc_port,
        "epoch": partner::epoch(&app).0, "feature_level": app.sessions.node().machine_version(),
        "position": partner::copied(&app), "behind_ms": lag.map(|lag| lag.ms),
        "behind_bytes": lag.and_then(|lag| lag.bytes),
        "location": app.partner.as_ref().and_then(|partner| partner.location.as_ref()),
        "packet_loss_percent": partner::packet_loss_percent(&app), "errors": errors}));
    if is_active { body.into_response() } else { (StatusCode::SERVICE_UNAVAILABLE, body).into_response() }
}
