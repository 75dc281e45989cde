//! The settings of a router.

use std::{net::SocketAddr, path::PathBuf};

use axum::{Router, http::request::Parts, response::Response};
use bytes::Bytes;
use edge::ConnectionLimits;
use futures_util::future::BoxFuture;
use ids::{RegionId, Timestamp};
use reqwest::{Url, header::HeaderValue};

/// Answers a batch of MCP messages, given the routes that answer a single one.
pub type ServeMcpBatch = fn(Router, Parts, Bytes) -> BoxFuture<'static, Response>;

/// The settings of a router.
#[derive(Debug, Clone)]
pub struct Options {
    /// The address for both HTTP and gRPC.
    pub listen: SocketAddr,
    /// The name of the region that the router runs in.
    pub region: String,
    /// All regions, sorted by name.
    pub regions: Vec<RegionOptions>,
    /// The name of the region that holds schedules, and memory and locks unless nodes place those. By default the first
    /// of those that keys select, and lock keys then select a region as idempotency keys do.
    pub home: Option<String>,
    /// The names of the regions that keys select. By default those that existed when the first session started.
    pub keys: Option<Vec<String>>,
    /// Base URLs of the nodes of the witness, each with a slash at the end. They are only watched.
    pub witness: Vec<Url>,
    /// Hash of the file from which these settings were derived, to compare it with that of each node.
    pub world: Option<String>,
    /// Whether to forward requests from other machines to nodes that have no tokens.
    pub allow_anonymous: bool,
    /// The authority of the nodes' certificates. Without one, those of the system are trusted.
    pub ca: Option<PathBuf>,
    /// The router's own certificates.
    pub tls: Option<(tls::Files, tls::Options)>,
    /// The secret with which it vouches for the certificates of its clients.
    pub secret: Option<HeaderValue>,
    /// The key by which nodes know it as a router, and believe how long a request has taken.
    pub key: Option<HeaderValue>,
    /// Further host names that requests may use.
    pub hosts: Vec<String>,
    /// Limits on client connections.
    pub limits: ConnectionLimits,
    /// Load balancers, which name their clients and have no limit of connections per address.
    pub proxies: edge::Proxies,
    /// The pages of other sites that may call the API.
    pub cors: Option<edge::Cors>,
    /// Reads the wall clock, which assigns response times to the windows of the service level.
    pub clock: fn() -> Timestamp,
    /// Splits and joins a batch as a node does. A router itself knows only where each message belongs.
    pub serve_mcp_batch: ServeMcpBatch,
}

/// A region, and the nodes that hold its sessions.
#[derive(Debug, Clone)]
pub struct RegionOptions {
    /// The name by which requests select it.
    pub name: String,
    /// The number in the ids of its sessions.
    pub number: RegionId,
    /// Base URLs of the nodes of its owner and its standbys, each with a slash at the end.
    pub urls: Vec<Url>,
    /// Base URLs of other routers, through which this one may reach those nodes, each with a slash at the end.
    pub routers: Vec<Url>,
    /// Whether it is about to be removed, and so is never the nearest region.
    pub closed: bool,
}
