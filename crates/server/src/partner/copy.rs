//! The first copy of the partner's shards, with which a standby begins.

use std::time::Duration;

use consensus::{Member, Throttle, new_node_id, standby};
use futures_util::future::join_all;
use ids::{RegionId, ShardId};
use proto::peer::{CopyRequest, DescribeRequest};
use storage::Identity;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::{Client, DESCRIBE_TIMEOUT, Partner, is_silence};
use crate::config;

/// How long a node of the partner may take to begin a copy.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the partner may be without an owner that answers: longer than an election or a takeover.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why the partner cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It does not answer, or refuses.
    #[error("the partner cannot be copied: {}", .0.message())]
    Partner(Box<Status>),
    /// The copy failed.
    #[error(transparent)]
    Copy(#[from] standby::Error),
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Partner(Box::new(status))
    }
}

/// Creates the data directory of the first node of a standby, and returns the node's identity.
pub(crate) async fn copy(partner: &Partner, config: &config::Node) -> Result<Identity, Error> {
    let describe = |mut node: Client| {
        let request = partner.request(DescribeRequest { prepare: true, ..DescribeRequest::default() });
        async move { node.describe(request).await }
    };
    let nodes = responsive_first(partner).await;
    let described = call_owner(partner, &nodes, describe).await?;
    let shards = u16::try_from(described.shards.len()).ok().filter(|shards| *shards > 0);
    let region = u16::try_from(described.region).map(RegionId).ok();
    let malformed = || Status::data_loss("its description is malformed");
    let identity = Identity {
        cluster: random::any(),
        node: new_node_id(),
        region: region.ok_or_else(malformed)?,
        shards: shards.ok_or_else(malformed)?,
        joined: false,
    };
    tracing::info!(shards = identity.shards, "copying the partner's shards");
    let member = Member { name: config.name.clone(), ..Member::default() };
    let intake = Throttle::new(config.intake_mib_per_second << 20);
    let copy = async |shard: ShardId| {
        let copy = |mut node: Client| {
            let request = partner.request(CopyRequest { shard: shard.0.into() });
            async move { node.copy(request).await }
        };
        call_owner(partner, &nodes, copy).await
    };
    standby::create(&config.data_dir, identity.clone(), member, &intake, copy).await?;
    Ok(identity)
}

/// All nodes in their configured order, except that those that fail a probe come last. A silent one before the owner
/// would cost a timeout for every shard. Nodes are silent in a lost region, and while they are being copied too.
async fn responsive_first(partner: &Partner) -> Vec<usize> {
    let probe = |mut node: Client| {
        let request = partner.request(DescribeRequest::default());
        async move { node.describe(request).await }
    };
    let mut nodes: Vec<usize> = (0..partner.nodes.len()).collect();
    let probes = join_all(nodes.iter().map(|node| partner.call([*node], DESCRIBE_TIMEOUT, probe))).await;
    nodes.sort_by_key(|node| probes[*node].is_err());
    nodes
}

/// Calls these nodes in turn until one of the owner answers.
async fn call_owner<T, F: Future<Output = Result<Response<T>, Status>>>(
    partner: &Partner,
    nodes: &[usize],
    call: impl Fn(Client) -> F,
) -> Result<T, Status> {
    let until = Instant::now() + OWNER_TIMEOUT;
    loop {
        match partner.call(nodes.to_vec(), PREPARE_TIMEOUT, &call).await {
            Err(status) if is_silence(&status) && Instant::now() < until => {
                tracing::warn!(reason = status.message(), "cannot copy the partner yet; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            answer => return answer,
        }
    }
}
