//! The side of the partner service that answers.

use std::{io, pin::Pin, time::Duration};

use consensus::{Group, History, HistoryError, Standing};
use edge::{
    ConnectionLimits,
    accept::{self, Gate},
};
use futures_util::{Stream, StreamExt as _, future::join_all, stream};
use ids::{Epoch, Position, ShardId};
use machine::{Lineage, MoveCause};
use proto::peer::{
    ClockReading, CopyRequest, DescribeRequest, DescribeResponse, FollowRequest, FollowResponse,
    HandOverRequest, HandOverResponse, ProgressRequest, ProgressResponse, ReportLossRequest,
    ReportLossResponse, SalvageRequest, SalvageResponse, SnapshotPart, describe_response,
    partner_service_server::{PartnerService, PartnerServiceServer},
};
use tokio::time::Instant;
use tonic::{
    Request, Response, Status,
    service::{Interceptor, interceptor::InterceptedService},
};

use crate::{
    handle::Regions,
    link::{Ancestry, MESSAGE_BYTES_MAX, WAITING_INTERVAL, admit, compare, from_cluster, millis, to_cluster},
    moves::{handover, succession},
    shards::begin_all,
};

/// Longest time between two messages of a stream.
const QUIET_MAX: Duration = Duration::from_secs(1);
/// Shortest time between two messages about progress.
const PROGRESS_PAUSE: Duration = Duration::from_millis(1);
/// How long a hand-over waits for shards that are changing their leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);

type Reply<T> = Result<Response<T>, Status>;
type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Regions {
    /// Serves a partner that connects with QUIC, until the node stops.
    pub async fn serve_quic(
        self,
        streams: impl Stream<Item = io::Result<quic::Stream>>,
        limits: ConnectionLimits,
    ) {
        // The nodes of a region may share an address.
        let gate = Gate::new("partner", ConnectionLimits { connections_per_address: usize::MAX, ..limits });
        let mut stopping = self.stopping.clone();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let router = tonic::transport::Server::builder().add_service(self.server());
        if let Err(error) = router.serve_with_incoming_shutdown(accept::gated(streams, gate), stopped).await {
            tracing::error!(%error, "cannot serve the partner");
        }
    }

    /// Serves other clusters.
    pub fn server(
        &self,
    ) -> InterceptedService<PartnerServiceServer<impl PartnerService + use<>>, impl Interceptor + Clone + use<>>
    {
        let server = PartnerServiceServer::new(Service { regions: self.clone() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        InterceptedService::new(server, admit(self.tokens.clone()))
    }
}

struct Service {
    regions: Regions,
}

impl Service {
    fn group(&self, shard: u32) -> Result<Group, Status> {
        let id = u16::try_from(shard).ok().map(ShardId);
        let group = id.and_then(|id| self.regions.node.groups().get(&id)).cloned();
        group.ok_or_else(|| Status::not_found(format!("there is no shard {shard}")))
    }

    /// Waits until this node knows everything that its cluster has acknowledged.
    async fn catch_up(&self) -> Result<(), Status> {
        let groups = self.regions.node.groups().values();
        let caught_up = join_all(groups.map(Group::linearize)).await;
        caught_up
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Records this cluster as the owner of shards that name none. Every cluster with a copy of those would own them.
    async fn name_owner(&self) -> Result<(), Status> {
        let node = &self.regions.node;
        let (mut unnamed, mut epoch) = (Vec::new(), Epoch(0));
        for group in node.groups().values() {
            let standing = group.standing();
            if !standing.names_owner() {
                unnamed.push(group);
            }
            // Restored shards keep their epoch. After an interruption, the rest join the epoch of those already named.
            epoch = epoch.max(Epoch(standing.lineage.epoch.0 + u64::from(!standing.names_owner())));
        }
        let first = succession(self.regions.partner.as_deref(), MoveCause::Unknown);
        Ok(begin_all(&unnamed, node.identity().cluster, epoch, &first).await?)
    }

    /// Refuses what only the owner can answer.
    fn check_owner(&self) -> Result<(), Status> {
        let owns = self.regions.node.groups().values().all(Group::is_owned);
        owns.then_some(()).ok_or_else(|| Status::unavailable("this cluster is a standby itself"))
    }
}

#[tonic::async_trait]
impl PartnerService for Service {
    async fn describe(&self, request: Request<DescribeRequest>) -> Reply<DescribeResponse> {
        let node = &self.regions.node;
        let identity = node.identity();
        if let Some(partner) = &self.regions.partner {
            partner.note_empty(&request.get_ref().empty_location);
        }
        if request.get_ref().prepare {
            self.check_owner()?;
            if let Some(partner) = &self.regions.partner {
                partner.until_permitted(node).await?;
            }
            self.catch_up().await?;
            // A shard names its owner only under the rules of a later level.
            if node.gated_shards().next().is_some() {
                return Err(Status::unavailable("the feature level of this cluster is being raised"));
            }
            self.name_owner().await?;
        }
        if request.get_ref().current {
            self.catch_up().await?;
        }
        let shard = |group: &Group| {
            let Standing { lineage, now, owner, .. } = group.standing();
            let theirs = request.get_ref().positions.get(usize::from(group.shard().0));
            describe_response::Shard {
                shard: group.shard().0.into(),
                position: lineage.position.0,
                now: now.0,
                epoch: lineage.epoch.0,
                owner: owner.to_be_bytes().to_vec().into(),
                begin: lineage.begin.0,
                mean_entry_bytes: theirs.and_then(|after| group.mean_entry_bytes(Position(*after))),
                degraded: group.is_degraded(),
            }
        };
        Ok(Response::new(DescribeResponse {
            cluster: identity.cluster.to_be_bytes().to_vec().into(),
            region: identity.region.0.into(),
            shards: node.groups().values().map(shard).collect(),
            machine_version: node.machine_version(),
            needs_consent: self.regions.partner.as_ref().is_some_and(|partner| partner.consent.is_some()),
            origin: from_cluster(Ancestry::local(node).origin),
            state: self.regions.state().as_str().to_owned(),
            steady_ms: self
                .regions
                .partner
                .as_ref()
                .filter(|partner| !partner.is_drained(node))
                .map(|partner| millis(partner.known.lock().steady())),
            clock: reading(&self.regions),
        }))
    }

    type CopyStream = Messages<SnapshotPart>;

    async fn copy(&self, request: Request<CopyRequest>) -> Reply<Self::CopyStream> {
        self.check_owner()?;
        let group = self.group(request.get_ref().shard)?;
        // So that the copy names its owner.
        group.linearize().await.map_err(|error| Status::unavailable(error.to_string()))?;
        if !group.standing().names_owner() {
            return Err(Status::failed_precondition("the shard names no owner yet: start the standby again"));
        }
        let parts = stream::unfold(group.export(), |mut parts| async move {
            let part = parts.recv().await?;
            Some((Ok(part), parts))
        });
        Ok(Response::new(parts.boxed()))
    }

    type FollowStream = Messages<FollowResponse>;

    async fn follow(&self, request: Request<FollowRequest>) -> Reply<Self::FollowStream> {
        let request = request.into_inner();
        // Otherwise the caller would take the history of a stranger for that of its owner.
        if !request.called.is_empty() && to_cluster(&request.called)? != self.regions.node.identity().cluster
        {
            return Err(Status::unavailable("another cluster has this address now"));
        }
        let group = self.group(request.shard)?;
        let history = history(&group, &request).await?;
        let stopping = self.regions.stopping.clone();
        let messages = stream::unfold(Some((history, group, stopping)), |state| async move {
            let (mut history, group, mut stopping) = state?;
            let entries = tokio::select! {
                entries = next(&mut history) => entries,
                _ = stopping.wait_for(|stopping| *stopping) => Err(Status::unavailable("the node is stopping")),
            };
            let message = entries.map(|entries| {
                let compared = group.standing().compared;
                FollowResponse {
                    entries,
                    compared: compared.map_or(0, |(position, _)| position.0),
                    digest: compared.map(|(_, of)| of.0.to_be_bytes().to_vec().into()).unwrap_or_default(),
                }
            });
            let state = message.is_ok().then_some((history, group, stopping));
            Some((message, state))
        });
        Ok(Response::new(messages.boxed()))
    }

    type ProgressStream = Messages<ProgressResponse>;

    async fn progress(&self, request: Request<ProgressRequest>) -> Reply<Self::ProgressStream> {
        let group = self.group(request.get_ref().shard)?;
        let messages =
            stream::unfold((group, None, self.regions.clone()), |(group, last, regions)| async move {
                if let Some(last) = last {
                    let mut stopping = regions.stopping.clone();
                    let news = async {
                        // So that entries share a message under load. A single one is confirmed at once.
                        tokio::time::sleep(PROGRESS_PAUSE).await;
                        // Without any, the message shows that the connection works.
                        let _ = tokio::time::timeout(QUIET_MAX, group.until_beyond(last)).await;
                    };
                    tokio::select! {
                        () = news => {}
                        _ = stopping.wait_for(|stopping| *stopping) => return None,
                    }
                }
                let Standing { lineage: Lineage { position, epoch, begin, .. }, now, .. } = group.standing();
                let message = ProgressResponse {
                    position: position.0,
                    epoch: epoch.0,
                    begin: begin.0,
                    now: now.0,
                    cluster: from_cluster(regions.node.identity().cluster),
                    clock: reading(&regions),
                };
                Some((Ok(message), (group, Some(position), regions)))
            });
        Ok(Response::new(messages.boxed()))
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> Reply<HandOverResponse> {
        let request = request.into_inner();
        let to = to_cluster(&request.to)?;
        if self.regions.partner.as_ref().is_some_and(|partner| partner.known.lock().strangers().contains(&to))
        {
            return Err(Status::failed_precondition("the other cluster holds other sessions"));
        }
        // Before the checks, which a long wait would outdate.
        if request.drain_ms > 0 {
            self.regions.node.finish_all_calls(Duration::from_millis(request.drain_ms)).await;
        }
        // Without a quorum, an entry would stay in the log, and might be committed once another cluster has taken over.
        let until = Instant::now() + ELECTION_TIMEOUT;
        while let Err(status) = self.catch_up().await {
            if Instant::now() >= until {
                return Err(status);
            }
            tokio::time::sleep(WAITING_INTERVAL).await;
        }
        let mut groups = Vec::new();
        for copy in &request.shards {
            let group = self.group(copy.shard)?;
            let refused =
                |reason: &str| Status::failed_precondition(format!("shard {}: {reason}", copy.shard));
            if !group.is_owned() && group.standing().owner != to {
                return Err(refused("a third cluster owns it"));
            }
            if group.is_owned() && copy.epoch != group.standing().lineage.epoch.0 {
                return Err(refused("the other cluster has not followed the last change of the owner yet"));
            }
            let followed = history(&group, copy).await.map(drop);
            let followed = followed.and_then(|()| compare(&group, copy.compared, &copy.digest));
            followed.map_err(|status| refused(status.message()))?;
            groups.push(group);
        }
        let epoch = match &self.regions.partner {
            Some(partner) => partner.hand_over_to(&self.regions.node, to).await?,
            None => Epoch(0),
        };
        let groups: Vec<&Group> = groups.iter().filter(|group| group.is_owned()).collect();
        let handover = handover(&self.regions.node, request.location, request.automatic);
        begin_all(&groups, to, epoch, &handover).await.map_err(|error| Status::unavailable(error.detail))?;
        tracing::info!(to = format_args!("{to:032x}"), "handed all shards over to another cluster");
        Ok(Response::new(HandOverResponse {}))
    }

    async fn report_loss(&self, request: Request<ReportLossRequest>) -> Reply<ReportLossResponse> {
        let ReportLossRequest { cluster, sessions } = request.into_inner();
        self.regions.record_loss(to_cluster(&cluster)?, sessions).await?;
        Ok(Response::new(ReportLossResponse {}))
    }

    async fn salvage(&self, request: Request<SalvageRequest>) -> Reply<SalvageResponse> {
        let SalvageRequest { shard, command } = request.into_inner();
        self.check_owner()?;
        self.regions.record_salvage(&self.group(shard)?, &command).await?;
        Ok(Response::new(SalvageResponse {}))
    }
}

fn reading(regions: &Regions) -> Option<ClockReading> {
    Some(regions.partner.as_ref()?.clocks.reading())
}

/// The history after the last entry of a copy.
async fn history(group: &Group, copy: &FollowRequest) -> Result<History, Status> {
    let after = Lineage {
        position: Position(copy.position),
        epoch: Epoch(copy.epoch),
        begin: Position(copy.begin),
        chain: to_cluster(&copy.chain)?,
    };
    let group = group.clone();
    let history = tokio::task::spawn_blocking(move || group.history(after)).await;
    history.map_err(|error| Status::internal(error.to_string()))?.map_err(refusal)
}

/// The next entries; none if there are none for a while.
async fn next(history: &mut History) -> Result<Vec<bytes::Bytes>, Status> {
    match tokio::time::timeout(QUIET_MAX, history.next()).await {
        Ok(entries) => entries.map_err(refusal),
        Err(_) => Ok(Vec::new()),
    }
}

fn refusal(error: HistoryError) -> Status {
    match &error {
        HistoryError::Purged(_) => Status::out_of_range(error.to_string()),
        HistoryError::Diverged(_) => Status::data_loss(error.to_string()),
        HistoryError::Behind(_) | HistoryError::Io(_) => Status::unavailable(error.to_string()),
    }
}
