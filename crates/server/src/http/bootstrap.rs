//! What a node serves before it belongs to a cluster: its health, and `POST /v1/cluster/init`.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header},
    middleware,
    response::{IntoResponse as _, Response},
    routing::{get, post},
    serve::Listener,
};
use serde_json::json;
use tokio::sync::watch;

use super::{
    Json, check_admin,
    edge::{self, Edge},
    system,
};
use crate::{
    accept::{self, Gate, Socket},
    app::Principal,
    error::{self, ApiError},
};

/// Serves until this node is told to found the cluster, or `joined` completes.
pub(crate) async fn serve<T, L: Listener<Addr = SocketAddr>>(
    listener: L,
    (edge, gate): (Edge, Arc<Gate>),
    seeds: Vec<String>,
    tokens: BTreeMap<String, Principal>,
    joined: impl Future<Output = T>,
) -> std::io::Result<Option<T>>
where
    L::Io: Socket,
{
    let founding = Arc::new(watch::Sender::new(false));
    let mut init_requested = founding.subscribe();
    let init = move |headers: HeaderMap| async move {
        let header = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        check_admin(&tokens, header)?;
        founding.send_replace(true);
        Ok::<_, ApiError>(Json(json!({"status": "founding"})))
    };
    let ready = move || async move {
        let seeds = seeds.join(", ");
        let error = format!("not in a cluster yet: waiting for {seeds}, or for `orchestra cluster init`");
        let body = json!({"status": "not ready", "errors": [error]});
        (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
    };
    let routes = Router::new()
        .route("/health", get(system::health))
        .route("/health/live", get(system::live))
        .route("/health/ready", get(ready))
        .route("/v1/cluster/init", post(init))
        .fallback(not_in_cluster)
        .layer(middleware::from_fn_with_state(edge, edge::check));
    let (stop, stopping) = watch::channel(false);
    let served = tokio::spawn(accept::serve(listener, gate, routes, stopping));
    let joined = tokio::select! {
        joined = joined => Some(joined),
        _ = init_requested.wait_for(|founding| *founding) => None,
    };
    stop.send_replace(true);
    served.await.map_err(std::io::Error::other)?;
    Ok(joined)
}

async fn not_in_cluster() -> Response {
    ApiError::new(error::UNAVAILABLE, "this node does not belong to a cluster yet").into_response()
}
