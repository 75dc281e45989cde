//! The server side: handles the requests of peers.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, future::BoxFuture, stream};
use ids::{NodeId, ShardId};
use parking_lot::RwLock;
use proto::peer::{
    self, AppendRequest, AppendResponse, Request, Requests, Response, Responses, SnapshotPart,
    peer_service_server::{PeerService, PeerServiceServer},
    problem::Kind,
    request, response,
    roster_service_server::{RosterService, RosterServiceServer},
};
use storage::{Identity, StateDb};
use tls::{Incoming, ListenerKind, Tls};
use tokio::sync::{mpsc, watch};
use tonic::{Status, Streaming, metadata::MetadataMap, transport::server::TcpIncoming};

use super::{
    Start, Starts, Throttle,
    batches::Batches,
    header,
    links::{MESSAGE_BYTES_MAX, problem, propose_problem},
    starts::Accepted,
    wire,
};
use crate::{
    ClusterClock, Group, Member, Observer, ScrubReport,
    group::{
        consistency,
        members::{self, Change},
    },
    node::{quorum, roster},
    raft::records,
    versions,
};

/// Maximum number of responses queued per stream.
const RESPONSES_LEN: usize = 4_096;
/// Timeout for admitting a node, including its catching up.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) const DAMAGED: &str = "the replica on this node is damaged";

/// Handles the requests that the layer above sends with [`crate::Peers::ask`].
pub(crate) type RequestHandler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync>;

/// The server side of the peer protocol.
pub(crate) struct Service {
    pub(crate) identity: Identity,
    pub(crate) state: Arc<StateDb>,
    /// Empty until the node's shards run.
    pub(crate) groups: RwLock<BTreeMap<ShardId, Group>>,
    /// Whether the node is draining: it accepts no new leadership.
    pub(crate) draining: AtomicBool,
    /// Whether the node transfers away its leadership, including any that it wins in an election.
    pub(crate) resigning: AtomicBool,
    /// Why writes are stopped, if they are.
    pub(crate) stopped: watch::Receiver<Option<String>>,
    pub(crate) request_handler: RwLock<Option<RequestHandler>>,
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
        self.groups.read().get(&ShardId(u16::try_from(shard).ok()?)).cloned()
    }

    /// Whether the node must not become leader. While it is still joining, its log and disk are busy receiving
    /// shards, which would slow down every shard that it leads.
    fn must_not_lead(&self) -> bool {
        let is_unfit = |group: &Group| group.lacks_permission() || group.damage().is_some();
        self.draining.load(Ordering::SeqCst)
            || self.must_resign()
            || self.groups.read().values().any(is_unfit)
    }

    /// Whether a node is a voter or learner of any shard, as far as this node can tell. While this node is joining it
    /// lacks the members of some, and reports no node as removed.
    fn may_be_member(&self, node: NodeId) -> bool {
        let groups = self.groups.read();
        let mut members = groups.values().map(Group::members);
        groups.is_empty() || members.any(|members| members.is_empty() || members.contains_key(&node))
    }

    /// Whether the node must transfer away all its leadership at once.
    pub(crate) fn must_resign(&self) -> bool {
        self.resigning.load(Ordering::SeqCst)
            || self.stopped.borrow().is_some()
            || !members::is_member(&self.groups.read(), self.identity.node)
    }

    /// Rejects callers that belong to another cluster, address another node, run a release that is too old,
    /// or are not the latest start of their node.
    fn check(&self, metadata: &MetadataMap) -> Result<Accepted, Status> {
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

    async fn handle(self: Arc<Self>, from: NodeId, request: Request) -> Response {
        let id = request.id;
        let body = match (self.group(request.shard), request.body) {
            (_, Some(request::Body::Greet(_))) => response::Body::Greeted(peer::Greeted {
                draining: self.must_not_lead(),
                wall_micros: self.clock.machine_wall().0,
                member: self.may_be_member(from),
                machine_version: machine::MACHINE_VERSION,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                led: quorum::led(&self.groups.read()),
            }),
            (_, Some(request::Body::Ask(payload))) => {
                let handler = self.request_handler.read().clone();
                match handler {
                    Some(handler) => response::Body::Answer(handler(payload).await),
                    None => problem(Kind::Stopping, "the node is starting"),
                }
            }
            (_, Some(request::Body::Scrub(_))) => {
                let shards = self.groups.read().keys().copied().collect();
                let reports = consistency::scrub(&self.state, shards).await;
                let shard = |report: ScrubReport| peer::scrubbed::Shard {
                    shard: u32::from(report.shard.0),
                    rows: report.rows,
                    problem: report.problem.unwrap_or_default(),
                };
                response::Body::Scrubbed(peer::Scrubbed { shards: reports.into_iter().map(shard).collect() })
            }
            (None, _) => {
                problem(Kind::NoSuchShard, format!("shard {} is not running on this node", request.shard))
            }
            (_, None) => problem(Kind::Refused, "the request is unknown to this release"),
            (Some(group), Some(body)) if group.abstains_from(&body) => problem(Kind::NotLeader, DAMAGED),
            (Some(group), Some(body)) => {
                let response = self.handle_for_shard(group, body).await;
                response.unwrap_or_else(|error| problem(Kind::Refused, error.to_string()))
            }
        };
        Response { id, body: Some(body) }
    }

    async fn handle_for_shard(&self, group: Group, body: request::Body) -> io::Result<response::Body> {
        let stopped = || problem(Kind::Stopping, "the shard has stopped");
        Ok(match body {
            request::Body::Heartbeat(heartbeat) => {
                let request = wire::to_heartbeat(heartbeat)?;
                group.heard_from(request.vote);
                group.record_leader(request.vote);
                let leader = request.vote;
                match group.raft().append_entries(request).await {
                    Ok(response) => {
                        let silence = group.silence_of_others(leader);
                        response::Body::Heartbeat(wire::heartbeat_response(&response, silence))
                    }
                    Err(_) => stopped(),
                }
            }
            request::Body::Vote(ballot) => {
                match group.raft().vote(wire::to_ballot(ballot, group.vote())?).await {
                    Ok(response) => response::Body::Voted(wire::voted(&response)),
                    Err(_) => stopped(),
                }
            }
            request::Body::PreVote(ballot) => {
                match group.pre_vote(wire::to_ballot(ballot, group.vote())?).await {
                    Ok(response) => response::Body::Voted(wire::voted(&response)),
                    Err(_) => stopped(),
                }
            }
            request::Body::Transfer(_) if self.must_not_lead() => {
                response::Body::Transferred("the node is stopping, cannot write, or is still joining".into())
            }
            request::Body::Transfer(transfer) => {
                match group.raft().handle_transfer_leader(wire::to_transfer(transfer)?).await {
                    Ok(Ok(())) => response::Body::Transferred(String::new()),
                    Ok(Err(refusal)) => response::Body::Transferred(refusal.to_string()),
                    Err(_) => stopped(),
                }
            }
            request::Body::Propose(command) => {
                let command = record::decode_command(&command).map_err(records::invalid)?;
                // The chunks of all nodes share the leader's window.
                let is_chunk = matches!(command, machine::Command::PutChunk(_));
                let _turn = if is_chunk && group.leads() { group.chunk_turn().await.ok() } else { None };
                match group.propose_here(command).await {
                    Ok((outcome, index)) => {
                        group.commits().expedite(index);
                        let outcome = record::encode_outcome(&outcome);
                        response::Body::Proposed(peer::Proposed { outcome, index })
                    }
                    Err(error) => propose_problem(&error),
                }
            }
            request::Body::ReadIndex(_) => match group.read_index().await {
                Ok(index) => {
                    group.commits().expedite(index);
                    response::Body::ReadIndex(index)
                }
                Err(error) => propose_problem(&error.into()),
            },
            request::Body::Change(change) => match Change::from_message(change) {
                Some(change) => match members::change_here(&group, change).await {
                    Ok(()) => response::Body::Changed(peer::Empty {}),
                    Err(error) => problem(Kind::Refused, error.to_string()),
                },
                None => problem(Kind::Refused, "the membership change is unknown to this release"),
            },
            request::Body::HandOver(to) => {
                group.transfer_leadership_here((to != 0).then_some(NodeId(to))).await;
                response::Body::HandedOver(peer::Empty {})
            }
            request::Body::HoldCalls(_) => response::Body::HasCalls(group.lease_hold()),
            request::Body::CatchUp(_) => match group.linearize().await {
                Ok(()) => response::Body::CaughtUp(peer::Empty {}),
                Err(error) => propose_problem(&error.into()),
            },
            request::Body::DigestBefore(index) => {
                if !group.wait_until_applied(index).await {
                    return Ok(problem(Kind::Refused, "this replica has stopped"));
                }
                let recorded = group.digest_before(index).await;
                let digest =
                    recorded.map(|recorded| recorded.digest.0.to_be_bytes().to_vec()).unwrap_or_default();
                response::Body::Digest(digest.into())
            }
            request::Body::Compare(_) => match group.compare_here().await {
                Some(check) => response::Body::Compared(check.message()),
                None => problem(Kind::NotLeader, "the replicas cannot be compared now"),
            },
            request::Body::Recall(_) => group.recall().await.map_or_else(stopped, response::Body::Recalled),
            request::Body::Greet(_) | request::Body::Ask(_) | request::Body::Scrub(_) => {
                problem(Kind::Refused, "not a request for a shard")
            }
        })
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
        let entries = stream::unfold((request.into_inner(), accepted), move |(mut requests, accepted)| {
            let (service, group) = (Arc::clone(&service), Arc::clone(&stream_group));
            async move {
                let message = requests.message().await.ok()??;
                // Nothing waits for a learner, so its catch-up traffic is throttled to leave room for the rest.
                if !group.has_vote() {
                    service.intake.take(message.entries.iter().map(Bytes::len).sum()).await;
                }
                match wire::to_append_request(message) {
                    Ok(append) => {
                        group.record_leader(append.vote);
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
        if !members::is_member(&self.0.groups.read(), self.0.identity.node) {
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
            members::change_all(&groups, &Change::Add { node, member: member.clone() }).await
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
            voter: members::is_member(&groups, identity.node),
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
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            router.serve_with_incoming(incoming).await?;
        }
        Some(tls) => {
            let incoming = Incoming::new(listener, tls, ListenerKind::Peers)?;
            router.serve_with_incoming(incoming.into_stream()).await?;
        }
    }
    Ok(())
}
