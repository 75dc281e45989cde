//! Ways to the nodes of the other clusters.

use hyper_util::rt::TokioIo;
use mesh::{Bearer, MESSAGE_BYTES_MAX};
use proto::peer::partner_service_client::PartnerServiceClient;
use quic::Connector;
use tonic::{
    codegen::http::Uri,
    transport::{Channel, Endpoint},
};

pub(crate) type Client = PartnerServiceClient<Channel>;

/// How to connect to a node of another cluster.
#[derive(Debug, Clone)]
pub struct Route {
    /// Its URL, timeouts and certificate authorities.
    pub endpoint: Endpoint,
    /// For QUIC instead of TCP.
    pub quic: Option<Connector>,
}

/// How to connect to the other clusters and the witness.
#[derive(Debug, Clone)]
pub struct Routes {
    /// All nodes of the other clusters.
    pub nodes: Vec<Route>,
    /// Nodes of the witness, and the name of these clusters there.
    pub witness: Option<(Vec<Endpoint>, String)>,
    /// For the other clusters.
    pub token: Option<Bearer>,
    /// For the witness.
    pub witness_token: Option<Bearer>,
    /// When this cluster copies its owner again.
    pub rejoin: RejoinPolicy,
    /// Number of clusters that hold the shards, with this one.
    pub clusters: usize,
    /// Name of the region in which this one runs.
    pub location: Option<String>,
}

impl Route {
    /// A client, which connects when there is something to send.
    pub(crate) fn client(&self) -> Client {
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

/// When a cluster that cannot follow its owner copies it again by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejoinPolicy {
    /// It waits for an operator.
    Never,
    /// If ticks and measurements are all that the owner lacks.
    IfNothingIsLost,
    /// In any case, once it has saved its orphans.
    Always,
}
