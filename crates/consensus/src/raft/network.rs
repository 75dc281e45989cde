//! openraft's network traits, implemented on our connections.

use std::{
    collections::BTreeMap,
    future::Future,
    io, iter,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, StreamExt as _, future::BoxFuture, stream, stream::BoxStream};
use ids::{NodeId, ShardId};
use machine::Read as _;
use openraft::{
    OptionalSend,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{
        Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
        RaftNetworkFactory,
    },
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
    type_config::alias::{SnapshotOf, VoteOf},
};
use parking_lot::Mutex;
use proto::peer::{SnapshotEnd, SnapshotHead, SnapshotPart, request, response, snapshot_part::Part};
use storage::{Exported, StateDb};
use tokio::sync::mpsc;

use super::{Commits, Member, Types, machine::SnapshotSource, records};
use crate::net::{CallError, Links, wire};

/// Pause before an unreachable peer is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for opening a stream of entries.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of snapshot parts queued for sending.
pub(crate) const PARTS_LEN: usize = 2;

/// For each peer that has yet to install a snapshot, the most parts that one attempt has sent. Attempts that keep
/// failing at the same point are no progress.
pub(crate) type SentParts = Arc<Mutex<BTreeMap<NodeId, u64>>>;

/// The network of one shard on one node.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub(crate) shard: ShardId,
    pub(crate) links: Links,
    pub(crate) state: Arc<StateDb>,
    /// Index of the first log entry that is not purged.
    pub(crate) first: Arc<AtomicU64>,
    pub(crate) commits: Commits,
    pub(crate) sent_parts: SentParts,
}

/// The client of one shard's leader, or candidate, for one peer.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    shard: ShardId,
    target: NodeId,
    links: Links,
    state: Arc<StateDb>,
    first: Arc<AtomicU64>,
    commits: Commits,
    sent_parts: SentParts,
    /// Whether it sends heartbeats, which use the control connection so that they never queue behind entries.
    heartbeat: bool,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client {
        let target = NodeId(target);
        self.links.update_peer(target, node);
        let Self { shard, links, state, first, commits, sent_parts } = self.clone();
        Client { shard, target, links, state, first, commits, sent_parts, heartbeat: false }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client {
        Client { heartbeat: true, ..self.new_client(target, node).await }
    }
}

fn unreachable(error: &impl ToString) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(error.to_string()))
}

fn call_failed(error: &CallError) -> RPCError<Types> {
    match error {
        CallError::NotSent(_) => unreachable(error),
        CallError::Broken | CallError::Timeout => {
            RPCError::Network(NetworkError::from_string(error.to_string()))
        }
    }
}

/// The error for an unexpected kind of response, which may be a problem that the peer reports.
fn unexpected(body: response::Body) -> RPCError<Types> {
    match body {
        response::Body::Problem(problem) => unreachable(&format!("{:?} {}", problem.kind(), problem.message)),
        _ => RPCError::Network(NetworkError::from_string("unexpected kind of response")),
    }
}

fn malformed(error: &io::Error) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(error.to_string()))
}

impl Client {
    async fn control(
        &self,
        body: request::Body,
        timeout: Duration,
    ) -> Result<response::Body, RPCError<Types>> {
        let response = self.links.control(self.target, self.shard, body, timeout).await;
        response.map_err(|error| call_failed(&error))
    }

    async fn heartbeat(
        &self,
        request: &AppendEntriesRequest<Types>,
        timeout: Duration,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        match self.control(request::Body::Heartbeat(wire::heartbeat(request)), timeout).await? {
            response::Body::Heartbeat(response) => {
                wire::to_append_response(response).map_err(|error| malformed(&error))
            }
            other => Err(unexpected(other)),
        }
    }

    async fn ballot(
        &self,
        body: request::Body,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.control(body, option.soft_ttl()).await? {
            response::Body::Voted(voted) => wire::to_voted(voted).map_err(|error| malformed(&error)),
            other => Err(unexpected(other)),
        }
    }
}

impl NetBackoff<Types> for Client {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(iter::repeat(RETRY_PAUSE)))
    }
}

pub(crate) type Appended = Result<AppendResult<Types>, RPCError<Types>>;

impl NetStreamAppend<Types> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        if self.heartbeat {
            let this = &*self;
            let responses = input.then(move |request| {
                let timeout = option.soft_ttl();
                async move { this.heartbeat(&request, timeout).await }
            });
            return Box::pin(async move { Ok(responses.boxed()) });
        }
        Box::pin(async move {
            let opened = self.open(input).await;
            if opened.is_err() {
                // openraft backs off only before it makes a request, and it makes none on a stream that does not
                // open. Without this pause, it would retry in a tight loop while the peer is unreachable.
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            opened
        })
    }
}

impl Client {
    /// Opens a stream of entries.
    async fn open<S>(&self, input: S) -> Result<BoxStream<'static, Appended>, RPCError<Types>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let mut client =
            self.links.append_client(self.target).map_err(|status| unreachable(&status.message()))?;
        let gap = Arc::new(AtomicBool::new(false));
        let contiguous = until_gap(input, Arc::clone(&self.first), Arc::clone(&gap));
        let contiguous = Box::pin(self.commits.coalesce(contiguous));
        #[cfg(feature = "mutants")]
        let (contiguous, early) = crate::mutants::acknowledged_when_sent(contiguous);
        let mut request = self.links.me().request(self.target, contiguous.map(wire::append_request));
        request.metadata_mut().insert(crate::net::header::SHARD, self.shard.0.into());
        let opened = tokio::time::timeout(OPEN_TIMEOUT, client.append(request));
        let responses = opened
            .await
            .map_err(|_| unreachable(&"timed out opening the stream of entries"))?
            .map_err(|status| unreachable(&status.message()))?;
        let supported = responses.metadata().get(crate::net::header::MACHINE_VERSION);
        let supported: Option<u32> = supported.and_then(|supported| supported.to_str().ok()?.parse().ok());
        if supported < Some(self.state.latest(self.shard).shard().machine_version) {
            return Err(unreachable(&"the release of the peer is too old to apply entries of this shard"));
        }
        let responses = responses.into_inner();
        let responses = responses.map(|response| match response {
            Ok(response) => wire::to_append_response(response).map_err(|error| malformed(&error)),
            Err(status) => Err(unreachable(&status.message())),
        });
        let ended = stream::once(async move {
            let purged = "the entries that the peer lacks are purged; it needs a snapshot";
            gap.load(Ordering::Acquire).then(|| Err(unreachable(&purged)))
        });
        let responses = responses.chain(ended.filter_map(std::future::ready)).boxed();
        #[cfg(feature = "mutants")]
        let responses = stream::select(responses, early).boxed();
        Ok(responses)
    }
}

/// Ends the stream before the first request whose entries were purged meanwhile: one without entries that
/// starts before the log's `first` entry. Sets `gap`, so that Raft gets an error and sends a snapshot
/// instead. (openraft 0.10.0-alpha.37 forgets that a stream to a peer is in progress when something else that
/// it sends there fails, and purges entries that the stream has yet to send.)
fn until_gap<S>(
    input: S,
    first: Arc<AtomicU64>,
    gap: Arc<AtomicBool>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static
where
    S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
{
    input.take_while(move |request| {
        let next = request.prev_log_id.map_or(0, |previous| previous.index() + 1);
        let is_purged = request.entries.is_empty() && next < first.load(Ordering::Acquire);
        if is_purged {
            gap.store(true, Ordering::Release);
        }
        std::future::ready(!is_purged)
    })
}

impl NetVote<Types> for Client {
    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ballot(request::Body::Vote(wire::ballot(&rpc)), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ballot(request::Body::PreVote(wire::ballot(&rpc)), &option).await
    }
}

impl NetTransferLeader<Types> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let body = request::Body::Transfer(wire::transfer(&request));
        match self.control(body, option.soft_ttl()).await? {
            response::Body::Transferred(refusal) if refusal.is_empty() => Ok(Ok(())),
            response::Body::Transferred(refusal) => Err(unreachable(&refusal)),
            other => Err(unexpected(other)),
        }
    }
}

impl NetSnapshot<Types> for Client {
    type SnapshotData = SnapshotSource;

    /// Sends the shard's current state, which is at least as recent as `snapshot`: the peer can only gain by it.
    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotSource>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotSource::Live { db, shard } = snapshot.snapshot else {
            return Err(unreachable(&"a staged snapshot cannot be sent").into());
        };
        let (parts, receiver) = mpsc::channel(PARTS_LEN);
        let own_vote = records::vote(&vote);
        tokio::task::spawn_blocking(move || {
            export(&db, shard, Some(own_vote), &parts);
        });
        let send = async {
            let mut client = self
                .links
                .snapshot_client(self.target)
                .await
                .map_err(|status| unreachable(&status.message()))?;
            let parts = stream::unfold(receiver, |mut parts| async move {
                parts.recv().await.map(|part: SnapshotPart| (part, parts))
            });
            let (sent_parts, target, mut sent) = (Arc::clone(&self.sent_parts), self.target, 0_u64);
            let parts = parts.map(move |part: SnapshotPart| {
                sent += 1;
                sent_parts.lock().entry(target).and_modify(|most| *most = sent.max(*most)).or_insert(sent);
                part
            });
            let request = self.links.me().request(self.target, parts);
            client.install_snapshot(request).await.map_err(|status| unreachable(&status.message()))
        };
        let response = tokio::select! {
            response = send => response?.into_inner(),
            closed = cancel => return Err(closed.into()),
        };
        self.sent_parts.lock().remove(&self.target);
        let vote = wire::required("vote", response.vote).map_err(|error| malformed(&error))?;
        Ok(SnapshotResponse::new(records::to_vote(vote)))
    }
}

/// Reads a shard and sends it in parts. If that fails, the end is missing.
pub(crate) fn export(
    db: &StateDb,
    shard: ShardId,
    vote: Option<record::raft::Vote>,
    parts: &mpsc::Sender<SnapshotPart>,
) {
    if let Err(error) = try_export(db, shard, vote, parts)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        tracing::error!(%shard, %error, "cannot read the shard's state to send a snapshot");
    }
}

fn try_export(
    db: &StateDb,
    shard: ShardId,
    vote: Option<record::raft::Vote>,
    parts: &mpsc::Sender<SnapshotPart>,
) -> io::Result<()> {
    let send = |part| {
        let gone = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the peer disconnected");
        parts.blocking_send(SnapshotPart { part: Some(part) }).map_err(gone)
    };
    let (mut count, mut sum) = (0u64, 0u32);
    db.export(shard, |exported| match exported {
        Exported::Applied(applied) => send(Part::Head(SnapshotHead { shard: shard.0.into(), vote, applied })),
        Exported::Rows(rows) => {
            for (key, value) in &rows {
                count += 1;
                sum = storage::row_checksum(sum, key, value);
            }
            let (keys, values) = rows.into_iter().unzip();
            send(Part::Rows(proto::peer::Rows { keys, values }))
        }
    })?;
    send(Part::End(SnapshotEnd { rows: count, crc32c: sum }))
}

#[cfg(test)]
mod tests {
    use storage::StateOptions;

    use super::*;
    use crate::net::{CallerIdentity, Start};

    /// openraft retries as soon as it learns that a stream did not open.
    #[tokio::test]
    async fn reconnects_to_an_unreachable_peer_are_throttled() {
        let temp = tempfile::tempdir().unwrap();
        let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
        let me = CallerIdentity { cluster: 1, node: NodeId(1), start: Start { count: 1, nonce: 1 } };
        let mut network = Network {
            shard: ShardId(0),
            commits: Commits::new(false),
            links: Links::new(
                me,
                tokio::runtime::Handle::current(),
                None,
                &BTreeMap::new(),
                Duration::from_millis(100),
            ),
            state: Arc::new(StateDb::open(temp.path(), options).unwrap()),
            first: Arc::default(),
            sent_parts: Arc::default(),
        };
        // Nothing listens on a port that was free a moment ago.
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let member = Member { peer: free.to_string(), ..Member::default() };
        let mut client = network.new_client(2, &member).await;
        let began = tokio::time::Instant::now();
        let option = RPCOption::new(Duration::from_millis(50));
        let opened = client.stream_append(stream::pending::<AppendEntriesRequest<Types>>(), option).await;
        assert!(matches!(opened.err(), Some(RPCError::Unreachable(_))));
        assert!(began.elapsed() >= RETRY_PAUSE);
    }
}
