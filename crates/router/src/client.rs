//! The HTTP client for the nodes.

use std::{sync::Arc, time::Duration};

use reqwest::{Client, redirect};
use tls::Authorities;

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Without `authorities` for the nodes' certificates, those of the system are trusted.
pub(crate) fn http_client(authorities: Option<Arc<Authorities>>) -> Result<Client, String> {
    // Bodies pass as they are, in the encoding that the client has asked for.
    let http = Client::builder().connect_timeout(CONNECT_TIMEOUT).no_decompression();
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
