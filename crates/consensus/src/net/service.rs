//! The server side: handles the requests of peers.

use std::{
    collections::BTreeSet,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, future::BoxFuture, stream};
use ids::{NodeId, ShardId};
use machine::Command;
use openraft::EntryPayload;
use parking_lot::RwLock;
use proto::peer::{
    self, AppendRequest, AppendResponse, Requests, Response, Responses, SnapshotPart,
    peer_service_server::{PeerService, PeerServiceServer},
    roster_service_server::{RosterService, RosterServiceServer},
};
use storage::{Identity, StateDb};
use tls::{Incoming, ListenerKind, Sockets, Tls};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming, metadata::MetadataMap};

use super::{
    Start, Starts, Throttle, batches::Batches, header, links::MESSAGE_BYTES_MAX, requests::DAMAGED,
    snapshots::refuse, starts::Accepted, wire,
};
use crate::{
    ClusterClock, Group, Groups, Layout, Member, Observer, ProposeError,
    group::members,
    groups::CATALOG,
    node::{join, roster, stop::Stop},
    placement::reports::Reports,
    raft::Entry,
    versions,
};

/// Maximum number of responses queued per stream.
const RESPONSES_LEN: usize = 4_096;
/// Timeout for admitting a node, including its catching up.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(600);

/// Handles the requests that the layer above sends with [`crate::Peers::ask`].
pub(crate) type RequestHandler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// See [`crate::Node::set_command_gate`].
pub(crate) type CommandGate =
    Arc<dyn Fn(&Group, &Command) -> Result<Box<dyn Send>, ProposeError> + Send + Sync>;

/// The server side of the peer protocol.
pub(crate) struct Service {
    pub(crate) identity: Identity,
    pub(crate) state: Arc<StateDb>,
    /// Empty until the node's shards run.
    pub(crate) groups: RwLock<Groups>,
    pub(crate) reports: Reports,
    /// Whether the node has yet to finish joining its cluster.
    pub(crate) is_joining: AtomicBool,
    /// Whether the cluster gets a layout once its feature level allows that.
    pub(crate) places_replicas: bool,
    /// Whether the node is draining: it accepts no new leadership.
    pub(crate) draining: AtomicBool,
    /// Whether the node transfers away its leadership, including any that it wins in an election.
    pub(crate) resigning: AtomicBool,
    /// Why writes are stopped, if they are.
    pub(crate) stopped: watch::Receiver<Option<Stop>>,
    pub(crate) request_handler: RwLock<Option<RequestHandler>>,
    pub(crate) command_gate: RwLock<Option<CommandGate>>,
    pub(crate) starts: Starts,
    /// See [`roster`].
    pub(crate) roster: RwLock<Vec<String>>,
    pub(crate) tls: Option<Tls>,
    /// Limits the rate at which snapshots, and entries as a learner, are received.
    pub(crate) intake: Throttle,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) observer: Arc<dyn Observer>,
}

type RpcResult<T> = Result<tonic::Response<T>, Status>;
type RpcStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Service {
    pub(super) fn group(&self, shard: u32) -> Option<Group> {
        self.groups.read().known(ShardId(u16::try_from(shard).ok()?)).cloned()
    }

    /// Whether the node must not become leader. While it is still joining, its log and disk are busy receiving
    /// shards, which would slow down every shard that it leads.
    pub(crate) fn must_not_lead(&self) -> bool {
        let is_unfit = |group: &Group| group.lacks_permission() || group.damage().is_some();
        self.draining.load(Ordering::SeqCst)
            || self.must_resign()
            || self.groups.read().hosted().any(is_unfit)
    }

    /// Whether a node is a voter or learner of any shard, as far as this node can tell. While this node is joining it
    /// lacks the members of some, and reports no node as removed.
    pub(crate) fn may_be_member(&self, node: NodeId) -> bool {
        let groups = self.groups.read();
        if let Some(catalog) = groups.catalog().filter(|catalog| catalog.layout().is_some()) {
            return self.is_joining.load(Ordering::SeqCst) || catalog.has_member(node);
        }
        let mut members = groups.values().map(Group::members);
        groups.is_empty() || members.any(|members| members.is_empty() || members.contains_key(&node))
    }

    /// Whether the node must transfer away all its leadership at once.
    pub(crate) fn must_resign(&self) -> bool {
        self.resigning.load(Ordering::SeqCst)
            || self.stopped.borrow().is_some()
            || !self.is_member()
            || self.layout().is_some_and(|layout| layout.leaving.contains(&self.identity.node))
    }

    /// Why there is no room for the entries of a leader, if so. The last of the disk is kept for a restart, and for the
    /// entries without commands, which a new leader needs to serve reads.
    fn lacks_room_for(&self, entries: &[Entry]) -> Option<String> {
        let stopped = self.stopped.borrow();
        let stop = stopped.as_ref().filter(|stop| stop.is_total() && stop.shortage.is_some())?;
        entries
            .iter()
            .any(|entry| matches!(entry.payload, EntryPayload::Normal(_)))
            .then(|| stop.reason.clone())
    }

    fn layout(&self) -> Option<Layout> {
        self.groups.read().catalog()?.layout()
    }

    /// Whether the node has joined its cluster, and has not been removed.
    pub(crate) fn is_member(&self) -> bool {
        let (groups, me) = (self.groups.read(), self.identity.node);
        match groups.catalog().filter(|catalog| catalog.layout().is_some()) {
            Some(catalog) => !self.is_joining.load(Ordering::SeqCst) && catalog.has_member(me),
            None => members::votes_everywhere(&groups, me),
        }
    }

    /// Rejects callers that belong to another cluster, address another node, run a release that is too old,
    /// or are not the latest start of their node.
    pub(super) fn check(&self, metadata: &MetadataMap) -> Result<Accepted, Status> {
        let text = |name| metadata.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let cluster = format!("{:032x}", self.identity.cluster);
        if text(header::CLUSTER) != cluster {
            let message =
                format!("this node belongs to cluster {cluster}, not to {:?}", text(header::CLUSTER));
            return Err(Status::failed_precondition(message));
        }
        if text(header::TO) != self.identity.node.to_string() {
            let message = format!("this is node {}, not {}", self.identity.node, text(header::TO));
            return Err(Status::failed_precondition(message));
        }
        let from = text(header::FROM).parse().map(NodeId);
        let from =
            from.map_err(|_| Status::invalid_argument("the node id of the sender is missing or malformed"))?;
        if from == self.identity.node {
            return Err(Status::failed_precondition(format!("the sender has the id of this node, {from}")));
        }
        let start = text(header::START).parse::<Start>();
        let start =
            start.map_err(|_| Status::invalid_argument("the start of the sender is missing or malformed"))?;
        let in_effect = versions::in_effect(&self.groups.read());
        let supported: u32 = text(header::MACHINE_VERSION).parse().unwrap_or_default();
        if supported < in_effect {
            // The caller reports errors with this code to its operator.
            return Err(Status::already_exists(format!(
                "node {from} runs an older release, which supports feature level {supported}, but level \
                 {in_effect} is in effect: upgrade it to release {}",
                env!("CARGO_PKG_VERSION")
            )));
        }
        self.starts.accept(from, start)
    }
}

/// Implements tonic's service trait.
#[derive(Clone)]
struct Served(Arc<Service>);

#[tonic::async_trait]
impl PeerService for Served {
    type LaneStream = RpcStream<Responses>;

    async fn lane(&self, request: tonic::Request<Streaming<Requests>>) -> RpcResult<Self::LaneStream> {
        let accepted = self.0.check(request.metadata())?;
        let mut requests = request.into_inner();
        let (sender, receiver) = mpsc::channel::<Response>(RESPONSES_LEN);
        let service = Arc::clone(&self.0);
        tokio::spawn(async move {
            // Held as long as the peer is connected.
            let accepted = accepted;
            let from = accepted.node;
            while let Ok(Some(message)) = requests.message().await {
                for request in message.requests {
                    let (service, sender) = (Arc::clone(&service), sender.clone());
                    tokio::spawn(async move {
                        // The peer may be gone.
                        let _ = sender.send(service.handle(from, request).await).await;
                    });
                }
            }
        });
        let messages = stream::unfold(Batches::new(receiver), |mut queue| async move {
            queue.next().await.map(|responses| (Ok(Responses { responses }), queue))
        });
        Ok(tonic::Response::new(messages.boxed()))
    }

    type AppendStream = RpcStream<AppendResponse>;

    async fn append(
        &self,
        request: tonic::Request<Streaming<AppendRequest>>,
    ) -> RpcResult<Self::AppendStream> {
        let accepted = self.0.check(request.metadata())?;
        let shard = request.metadata().get(header::SHARD).and_then(|shard| shard.to_str().ok());
        let group = shard.and_then(|shard| self.0.group(shard.parse().ok()?));
        let group = group.ok_or_else(|| Status::unavailable("the shard is not running on this node"))?;
        if group.is_silent() {
            return Err(Status::unavailable(DAMAGED));
        }
        let (service, stream_group) = (Arc::clone(&self.0), Arc::new(group.clone()));
        let refusal = Arc::new(OnceLock::<Status>::new());
        let refused = Arc::clone(&refusal);
        let entries = stream::unfold((request.into_inner(), accepted), move |(mut requests, accepted)| {
            let (service, group) = (Arc::clone(&service), Arc::clone(&stream_group));
            let refused = Arc::clone(&refused);
            async move {
                let message = requests.message().await.ok()??;
                // Nothing waits for a new learner, so its catch-up traffic is throttled to leave room for the rest.
                if !group.has_vote() && !(group.shard() == CATALOG && service.is_member()) {
                    service.intake.take(message.entries.iter().map(Bytes::len).sum()).await;
                }
                match wire::to_append_request(message) {
                    Ok(append) => {
                        group.record_leader(append.vote);
                        if let Some(reason) = service.lacks_room_for(&append.entries) {
                            // The stream ends here, so this is the only one.
                            let _ = refused.set(refuse(&reason).await);
                            return None;
                        }
                        Some((append, (requests, accepted)))
                    }
                    Err(error) => {
                        tracing::error!(from = %accepted.node, %error, "cannot decode log entries from peer");
                        None
                    }
                }
            }
        });
        let responses = group.raft().stream_append(entries).map(|result| match result {
            Ok(result) => Ok(wire::append_response(&result)),
            Err(fatal) => Err(Status::unavailable(fatal.to_string())),
        });
        let end = stream::once(async move { refusal.get().cloned().map(Err) });
        let responses = responses.chain(end.filter_map(std::future::ready));
        let mut response = tonic::Response::new(responses.boxed() as Self::AppendStream);
        response.metadata_mut().insert(header::MACHINE_VERSION, machine::MACHINE_VERSION.into());
        Ok(response)
    }

    async fn install_snapshot(
        &self,
        request: tonic::Request<Streaming<SnapshotPart>>,
    ) -> RpcResult<peer::SnapshotResponse> {
        let _accepted = self.0.check(request.metadata())?;
        let received = self.0.receive_snapshot(request.into_inner()).await;
        if let Err(status) = &received {
            tracing::warn!(reason = status.message(), "cannot install snapshot from peer");
        }
        received.map(tonic::Response::new)
    }

    async fn discover(&self, _: tonic::Request<peer::DiscoverRequest>) -> RpcResult<peer::DiscoverResponse> {
        if !self.0.is_member() {
            return Err(Status::unavailable("this node is not a member of its cluster yet"));
        }
        let identity = &self.0.identity;
        Ok(tonic::Response::new(peer::DiscoverResponse {
            cluster: identity.cluster.to_be_bytes().to_vec().into(),
            region: identity.region.0.into(),
            shards: identity.shards.into(),
            node: identity.node.0,
            machine_version: versions::in_effect(&self.0.groups.read()),
        }))
    }

    async fn admit(&self, request: tonic::Request<peer::AdmitRequest>) -> RpcResult<peer::AdmitResponse> {
        let _accepted = self.0.check(request.metadata())?;
        let member = request.into_inner().member;
        let member =
            member.ok_or_else(|| Status::invalid_argument("the request lacks the member to admit"))?;
        let (node, member) = (NodeId(member.node), Member::from_record(member));
        let groups = self.0.groups.read().clone();
        let has_roster = !self.0.roster.read().is_empty();
        let admitted = async {
            if has_roster {
                Box::pin(roster::remove_predecessors(&groups, self.0.tls.as_ref(), (node, &member))).await?;
            }
            Box::pin(join::admit(&groups, self.0.places_replicas, node, member.clone())).await
        };
        match tokio::time::timeout(ADMIT_TIMEOUT, admitted).await {
            Ok(Ok(())) => Ok(tonic::Response::new(peer::AdmitResponse {})),
            Ok(Err(error)) => Err(Status::aborted(error.to_string())),
            Err(_) => Err(Status::deadline_exceeded("the node did not catch up in time")),
        }
    }
}

#[tonic::async_trait]
impl RosterService for Served {
    async fn introduce(&self, _: tonic::Request<peer::Empty>) -> RpcResult<peer::Introduction> {
        let (identity, groups) = (&self.0.identity, self.0.groups.read().clone());
        let nodes: BTreeSet<NodeId> = groups.values().flat_map(|group| group.members().into_keys()).collect();
        Ok(tonic::Response::new(peer::Introduction {
            cluster: identity.cluster.to_be_bytes().to_vec().into(),
            node: identity.node.0,
            voter: self.0.is_member(),
            members: nodes.into_iter().map(|node| node.0).collect(),
            roster: self.0.roster.read().clone(),
        }))
    }
}

/// Serves the peers for as long as the runtime lives.
pub(crate) async fn serve(
    listener: tokio::net::TcpListener,
    service: Arc<Service>,
    tls: Option<Tls>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let served = PeerServiceServer::new(Served(Arc::clone(&service)))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let router = tonic::transport::Server::builder()
        .initial_stream_window_size(Some(8 << 20))
        .initial_connection_window_size(Some(32 << 20))
        .http2_keepalive_interval(Some(Duration::from_secs(1)))
        .http2_keepalive_timeout(Some(Duration::from_secs(3)))
        .add_service(served)
        .add_service(super::relay::Relay::server(Arc::clone(&service)))
        .add_service(RosterServiceServer::new(Served(service)));
    accept(router, listener, tls).await
}

/// Serves the peers that connect, until the future is dropped.
pub(super) async fn accept(
    router: tonic::transport::server::Router,
    listener: tokio::net::TcpListener,
    tls: Option<Tls>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    match tls {
        None => {
            let incoming = Sockets::new(listener, ListenerKind::Peers).into_stream();
            router.serve_with_incoming(incoming).await?;
        }
        Some(tls) => {
            let incoming = Incoming::new(listener, tls, ListenerKind::Peers)?;
            router.serve_with_incoming(incoming.into_stream()).await?;
        }
    }
    Ok(())
}
