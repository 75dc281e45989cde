//! Responses on a connection for which the process has no file to spare.

use std::{convert::Infallible, future::ready, pin::Pin};

use api::{
    ApiError, Operation, error,
    health::{Health, LACK_OF_FILES, Readiness},
};
use axum::{
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use futures_util::FutureExt as _;
use hyper::{Request, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tls::Duplex;

use crate::json::Json;

/// Answers with 503 and the reason; see [`tls::Refuse`].
pub(crate) fn refuse(io: Box<dyn Duplex>, limit: u64) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let service =
        service_fn(move |request: Request<Incoming>| ready(Ok::<_, Infallible>(respond(&request, limit))));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    // Errors of the connection concern only the client.
    Box::pin(builder.serve_connection(TokioIo::new(io), service).into_owned().map(drop))
}

fn respond(request: &Request<Incoming>, limit: u64) -> Response {
    let reason = format!("{LACK_OF_FILES}: new connections are refused near the limit of {limit}");
    match Operation::from_http(request.method(), request.uri().path()) {
        // It recovers by itself, so nobody should restart it.
        Some(Operation::GetLiveness) => Json(Health { status: "alive".into() }).into_response(),
        Some(Operation::GetHealth) => Json(Health { status: "ok".into() }).into_response(),
        Some(Operation::GetReadiness) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(Readiness::new(vec![reason]))).into_response()
        }
        _ => ApiError::new(error::UNAVAILABLE, reason).into_response(),
    }
}
