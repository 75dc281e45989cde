//! Connections to the nodes of other clusters: their URLs, certificates and tokens.

use std::{path::Path, sync::Arc, time::Duration};

use mesh::Bearer;
use providers::{Redactor, Secret};
use tls::Authorities;
use tonic::{
    metadata::AsciiMetadataValue,
    transport::{ClientTlsConfig, Endpoint},
};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE: Duration = Duration::from_secs(5);

/// Whom the connections of one table trust.
pub(super) struct Dialer {
    table: &'static str,
    authorities: Option<Arc<Authorities>>,
}

impl Dialer {
    /// Without `ca`, those that the system trusts.
    pub(super) fn new(table: &'static str, ca: Option<&Path>) -> Result<Self, String> {
        let authorities = ca.map(Authorities::load).transpose();
        Ok(Self { table, authorities: authorities.map_err(|error| format!("{table}.ca: {error}"))? })
    }

    /// Adds TLS to an endpoint with an HTTPS URL.
    pub(super) fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, String> {
        if endpoint.uri().scheme_str() != Some("https") {
            return Ok(endpoint);
        }
        let tls = ClientTlsConfig::new().timeout(CONNECT_TIMEOUT);
        let endpoint = match &self.authorities {
            Some(trusted) => endpoint.tls_config_with_verifier(tls, Arc::<Authorities>::clone(trusted)),
            None => endpoint.tls_config(tls.with_native_roots()),
        };
        endpoint.map_err(|error| format!("{}.ca: {error}", self.table))
    }
}

/// The header with the token in the variable that a setting names.
pub(super) fn read_token(
    setting: &str,
    variable: Option<&String>,
    redactor: &Redactor,
) -> Result<Option<Bearer>, String> {
    let token = variable.map(|variable| {
        let (secret, redactor) = (Secret::from_env(variable), redactor.clone());
        Bearer::new(move || {
            let token = secret.read()?;
            redactor.learn(&token);
            AsciiMetadataValue::try_from(format!("Bearer {token}")).map_err(|error| error.to_string())
        })
    });
    token.transpose().map_err(|error| format!("{setting}: {error}"))
}

/// Like [`endpoint`], for a service that QUIC does not carry.
pub(super) fn grpc_endpoint(setting: &str, url: &str) -> Result<Endpoint, String> {
    if url.starts_with("quic://") {
        return Err(format!("{setting}: expected an http:// or https:// URL"));
    }
    endpoint(setting, url)
}

pub(super) fn endpoint(setting: &str, url: &str) -> Result<Endpoint, String> {
    let invalid = || format!("{setting}: expected a URL such as https://host:7101, found {url:?}");
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| invalid())?;
    // `host:port` is a valid URL too, with the scheme `host`.
    match endpoint.uri().scheme_str() {
        Some("http" | "https") => {}
        Some("quic") if endpoint.uri().port_u16().is_some() => {}
        _ => return Err(invalid()),
    }
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(Some(8 << 20))
        .initial_connection_window_size(Some(32 << 20)))
}
