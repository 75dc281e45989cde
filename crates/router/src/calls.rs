//! gRPC connections to the nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderValue, Request, header},
    response::Response,
};
use parking_lot::Mutex;
use reqwest::Url;
use tls::Authorities;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};
use tower::{Service as _, ServiceExt as _};

use crate::{
    client::{CONNECT_TIMEOUT, Failure, cause},
    regions::Way,
};

const KEEPALIVE: Duration = Duration::from_secs(5);
/// Number of calls that share a connection. A node would hold back those beyond its own limit, and some wait for long.
const CALLS_MAX: usize = edge::accept::STREAMS_MAX as usize / 2;

/// The connections to one port. Each call holds a reference to its connection, so the count is their number.
type Pool = Vec<Arc<Channel>>;

/// Connections to the nodes, opened when they are needed.
pub(super) struct Calls {
    tls: ClientTlsConfig,
    authorities: Option<Arc<Authorities>>,
    pools: Mutex<BTreeMap<Url, Pool>>,
}

impl Calls {
    /// Without `authorities` for the nodes' certificates, those of the system are trusted.
    pub(super) fn new(authorities: Option<Arc<Authorities>>) -> Self {
        let tls = ClientTlsConfig::new();
        let tls = if authorities.is_some() { tls } else { tls.with_native_roots() };
        let tls = tls.timeout(CONNECT_TIMEOUT);
        Self { tls, authorities, pools: Mutex::default() }
    }

    /// A connection of its own for a stream, whose slow reader would otherwise use up the window of other calls.
    pub(super) fn dedicated(&self, way: Way<'_>) -> Result<Channel, String> {
        let url = url(way)?;
        let endpoint = Endpoint::from_shared(url.to_string()).map_err(|error| error.to_string())?;
        let endpoint = match (url.scheme(), self.authorities.clone()) {
            ("https", Some(authorities)) => endpoint.tls_config_with_verifier(self.tls.clone(), authorities),
            ("https", None) => endpoint.tls_config(self.tls.clone()),
            _ => Ok(endpoint),
        };
        let endpoint = endpoint.map_err(|error| error.to_string())?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true);
        Ok(endpoint.http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE).connect_lazy())
    }

    fn shared(&self, way: Way<'_>) -> Result<Arc<Channel>, String> {
        let key = url(way)?;
        let mut pools = self.pools.lock();
        let pool = pools.entry(key).or_default();
        if let Some(channel) = pool.iter().find(|channel| Arc::strong_count(channel) <= CALLS_MAX) {
            return Ok(Arc::clone(channel));
        }
        let channel = Arc::new(self.dedicated(way)?);
        pool.push(Arc::clone(&channel));
        Ok(channel)
    }

    /// Sends a call to a node, and returns as soon as that begins to answer.
    pub(super) async fn send(
        &self,
        way: Way<'_>,
        mut request: Request<Body>,
        is_stream: bool,
    ) -> Result<Response, Failure> {
        request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
        let counted = if is_stream { self.dedicated(way).map(Arc::new) } else { self.shared(way) };
        let counted = counted.map_err(|cause| Failure { cause, is_unsent: true })?;
        let mut channel = Channel::clone(&counted);
        let channel = channel.ready().await.map_err(|error| failure(&error))?;
        let response = channel.call(request.map(tonic::body::Body::new)).await;
        response.map(|response| response.map(Body::new)).map_err(|error| failure(&error))
    }
}

/// A node has a port for gRPC; a router serves it with HTTP.
fn url(way: Way<'_>) -> Result<Url, String> {
    let mut url = way.url().clone();
    if way.detour.is_none() {
        url.set_port(Some(way.region.grpc_port(way.node))).map_err(|()| format!("{url} has no port"))?;
    }
    Ok(url)
}

fn failure(error: &(dyn std::error::Error + 'static)) -> Failure {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    Failure { cause: cause(error), is_unsent: causes.any(<dyn std::error::Error>::is::<tonic::ConnectError>) }
}

#[cfg(test)]
mod tests {
    use ids::RegionId;

    use super::*;
    use crate::regions::Region;

    #[tokio::test]
    async fn the_handshake_with_a_frozen_node_times_out() {
        let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let region = Region::new("eu", RegionId(1), vec![Url::parse("https://127.0.0.1/").unwrap()]);
        region.set_grpc_port(0, frozen.local_addr().unwrap().port());
        let calls = Calls::new(None);
        let call = calls.send(region.way(0), Request::default(), false);
        let error = tokio::time::timeout(Duration::from_secs(20), call)
            .await
            .expect("a timeout of its own")
            .unwrap_err()
            .cause;
        assert!(error.contains("handshake timeout"), "{error}");
    }
}
