//! Ways to the nodes of the other clusters.

use hyper_util::rt::TokioIo;
use quic::Connector;
use tonic::{
    codegen::http::Uri,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};

use super::{Client, MESSAGE_BYTES_MAX};

/// How to connect to a node of another cluster.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) endpoint: Endpoint,
    /// For QUIC instead of TCP.
    pub(crate) quic: Option<Connector>,
}

/// How to connect to the other clusters and the witness.
#[derive(Debug, Clone)]
pub(crate) struct Routes {
    pub(crate) nodes: Vec<Route>,
    /// Nodes of the witness, and the name of these clusters there.
    pub(crate) witness: Option<(Vec<Endpoint>, String)>,
    /// For all of them.
    pub(crate) token: Option<AsciiMetadataValue>,
    /// Number of clusters that hold the shards, with this one.
    pub(crate) clusters: usize,
    /// Name of the region in which this one runs.
    pub(crate) location: Option<String>,
}

impl Route {
    /// A client, which connects when there is something to send.
    pub(super) fn client(&self) -> Client {
        Client::new(self.channel())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn channel(&self) -> Channel {
        let Some(quic) = self.quic.clone() else { return self.endpoint.connect_lazy() };
        let connect = move |uri: Uri| {
            let quic = quic.clone();
            async move {
                let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or_default());
                // IPv6 addresses have brackets in URLs.
                quic.connect(host.trim_matches(['[', ']']), port).await.map(TokioIo::new)
            }
        };
        self.endpoint.connect_with_connector_lazy(tower::service_fn(connect))
    }
}
