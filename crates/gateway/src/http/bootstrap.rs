//! What a node serves before it belongs to a cluster: its health, and `POST /v1/cluster/init`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use api::{
    ApiError, Operation, Right, error,
    health::{Health, Readiness},
};
use auth::Tokens;
use axum::{
    extract::ConnectInfo,
    http::{StatusCode, request::Parts},
    middleware,
    response::{IntoResponse as _, Response},
    routing::on,
};
use edge::{
    Endpoints, Json,
    accept::{self, Gate, Port, Socket},
    origin::{self, Edge},
};
use tokio::sync::watch;

use super::{health, routes::from_table};
use crate::caller::authenticate;

/// What a node without a cluster waits for.
#[derive(Debug)]
pub struct Waiting {
    /// Whom it expects an answer from, for operators.
    pub awaited: String,
    /// Whether it may be told to found the cluster: not once it knows that its sessions exist elsewhere.
    pub may_found: AtomicBool,
}

/// Serves until this node is told to found the cluster, or `joined` completes.
pub async fn serve<T, L: Port>(
    listener: L,
    (edge, gate): (Edge, Arc<Gate>),
    waiting: Arc<Waiting>,
    tokens: Tokens,
    joined: impl Future<Output = T>,
) -> std::io::Result<Option<T>>
where
    L::Io: Socket,
{
    let founding = Arc::new(watch::Sender::new(false));
    let mut init_requested = founding.subscribe();
    let asked = Arc::clone(&waiting);
    let proxies = edge.clone();
    let init = move |ConnectInfo(endpoints): ConnectInfo<Endpoints>, request: Parts| async move {
        let address = Some(proxies.client(endpoints.client.ip(), &request.headers));
        let caller = authenticate((&tokens, &proxies), &request.headers, &request.extensions, address).await;
        caller.map_err(|failure| failure.refusal())?.principal.require(Right::ClusterManage)?;
        if !asked.may_found.load(Ordering::SeqCst) {
            let detail =
                "another cluster owns the sessions of this node, which is about to become its standby";
            return Err(ApiError::new(error::CONFLICT, detail));
        }
        founding.send_replace(true);
        Ok::<_, ApiError>(Json(Health { status: "founding".into() }))
    };
    let ready = move || async move {
        let or_init =
            if waiting.may_found.load(Ordering::SeqCst) { ", or for `orchestra cluster init`" } else { "" };
        let error = format!("not in a cluster yet: waiting for {}{or_init}", waiting.awaited);
        let body = Readiness::new(vec![error]);
        (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
    };
    let routes = from_table(|operation, _, method| match operation {
        Operation::GetHealth => Some(on(method, health::health)),
        Operation::GetLiveness => Some(on(method, health::live)),
        Operation::GetReadiness => Some(on(method, ready.clone())),
        Operation::FoundCluster => Some(on(method, init.clone())),
        _ => None,
    });
    let routes = routes.fallback(not_in_cluster).layer(middleware::from_fn_with_state(edge, origin::check));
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
