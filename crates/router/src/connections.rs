//! Sends one request to one node, over HTTP or gRPC, directly or on a detour.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, Request},
    response::Response,
};
use reqwest::Client;
use tls::Authorities;

use crate::{
    calls::Calls,
    client::{Failure, cause, http_client},
    detour,
    regions::Way,
};

/// Connections to the nodes.
pub(super) struct Clients {
    http: Client,
    pub(super) grpc: Calls,
    /// See [`crate::Options::key`].
    pub(super) key: Option<HeaderValue>,
}

impl Clients {
    /// Without `authorities` for the nodes' certificates, those of the system are trusted.
    pub(super) fn new(
        authorities: Option<Arc<Authorities>>,
        key: Option<HeaderValue>,
    ) -> Result<Self, String> {
        Ok(Self { http: http_client(authorities.clone())?, grpc: Calls::new(authorities), key })
    }

    /// Sends an HTTP request, and returns as soon as the node begins to answer. `target` is the path and the query.
    pub(super) async fn request(
        &self,
        way: Way<'_>,
        method: Method,
        target: &str,
        mut headers: HeaderMap,
        body: reqwest::Body,
    ) -> Result<Response, Failure> {
        detour::address(&mut headers, way, self.key.as_ref());
        let url = format!("{}{}", way.url(), target.strip_prefix('/').unwrap_or(target));
        let sent = self.http.request(method, url).headers(headers).body(body).send().await;
        let response =
            sent.map_err(|error| Failure { cause: cause(&error), is_unsent: error.is_connect() })?;
        detour::unwrap(axum::http::Response::<reqwest::Body>::from(response).map(Body::new), way)
    }

    /// Sends a gRPC call, and returns as soon as the node begins to answer.
    pub(super) async fn call(
        &self,
        way: Way<'_>,
        mut request: Request<Body>,
        is_stream: bool,
    ) -> Result<Response, Failure> {
        detour::address(request.headers_mut(), way, self.key.as_ref());
        detour::unwrap(self.grpc.send(way, request, is_stream).await?, way)
    }
}
