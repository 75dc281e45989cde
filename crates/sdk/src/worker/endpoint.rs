//! The settings of a connection to a node.

use std::time::Duration;

use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::{ClientCertificate, Error, Options};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of keepalive pings, and how long each may go unanswered before the connection is closed.
const KEEPALIVE: Duration = Duration::from_secs(3);

/// Connection settings for a node.
pub(super) fn endpoint(
    url: &str,
    options: &Options,
    certificate: Option<&ClientCertificate>,
) -> Result<Endpoint, Error> {
    let invalid = || Error::Endpoint { endpoint: url.to_owned() };
    let mut endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| invalid())?;
    match endpoint.uri().scheme_str() {
        Some("http") => {}
        Some("https") => {
            let mut tls = match &options.ca {
                Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
                None => ClientTlsConfig::new().with_native_roots(),
            };
            if let Some(ClientCertificate { cert, key }) = certificate {
                tls = tls.identity(Identity::from_pem(cert, key));
            }
            // The endpoint's timeout does not cover the handshake, and a frozen node still accepts connections.
            let tls = tls.timeout(CONNECT_TIMEOUT);
            endpoint = endpoint.tls_config(tls).map_err(|error| Error::Certificate(error.to_string()))?;
        }
        // `host:port` is a valid URL too, with the scheme `host`.
        _ => return Err(invalid()),
    }
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true))
}
