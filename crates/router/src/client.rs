//! The clients for the nodes.

use std::{sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Method, Request},
    response::Response,
};
use reqwest::{Client, redirect};
use tls::Authorities;

use crate::{calls::Calls, detour, regions::Way};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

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

fn http_client(authorities: Option<Arc<Authorities>>) -> Result<Client, String> {
    let http = Client::builder().connect_timeout(CONNECT_TIMEOUT);
    // Redirects concern the client, and nodes are never behind the proxy of the environment.
    let mut http = http.redirect(redirect::Policy::none()).no_proxy();
    if let Some(authorities) = authorities {
        let config = tls::http_client_config(authorities).map_err(|error| error.to_string())?;
        http = http.tls_backend_preconfigured(config);
    }
    http.build().map_err(|error| error.to_string())
}

/// The first cause of an error, without the URL, which is named elsewhere.
pub(super) fn cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Why a node did not answer a request.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: String,
    /// Whether the request cannot have reached the node.
    pub(super) is_unsent: bool,
}
