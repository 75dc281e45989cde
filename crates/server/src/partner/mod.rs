//! The other clusters that hold the same shards: one cluster owns them, the others are its standbys.
//!
//! Which one that is follows from the log of each shard, whose entry `BeginEpoch` names the owner. To hand a shard
//! over, its owner adds that entry and nothing after it. The standby becomes the owner by applying it, so there are
//! never two, and nothing is lost. If the owner is gone, a standby adds the entry itself.
//!
//! | file | contents |
//! |---|---|
//! | `route.rs` | connects to the nodes of the other clusters, through TCP or QUIC |
//! | `known.rs` | what the other clusters last said |
//! | `serve.rs` | what each cluster tells the others |
//! | `follow.rs` | a standby applies the owner's entries; a former owner notices that it was replaced |
//! | `copy.rs` | the first copy of all shards |
//! | `confirm.rs` | an owner learns what the standbys have |
//! | `promote.rs` | changes the owner |
//! | `recovery_point.rs` | measures how much would be lost with the owner |
//! | `orphans.rs` | what only a replaced owner has |
//! | `consent.rs` | with a witness: who may act, and when a standby takes over by itself |
//! | `clocks.rs` | notices that this machine was paused, so that the consent may have expired |

mod clocks;
mod confirm;
mod consent;
pub(crate) mod copy;
mod follow;
mod known;
mod orphans;
mod promote;
mod recovery_point;
mod route;
mod serve;

use std::{cmp::Ordering, sync::Arc, time::Duration};

use consensus::{Clock, Group, Permission};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use ids::{Epoch, Position, ShardId};
use machine::Lineage;
use parking_lot::Mutex;
use proto::peer::{
    DescribeRequest, DescribeResponse, describe_response, partner_service_client::PartnerServiceClient,
};
use serde_json::{Value, json};
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use tonic::{Code, Request, Status, metadata::AsciiMetadataValue, transport::Channel};

use self::{clocks::Clocks, consent::Consent, known::Known, recovery_point::RecoveryPoint};
pub(crate) use consent::witness;
pub(crate) use orphans::orphaned_since;
pub(crate) use promote::promote;
pub(crate) use route::{Route, Routes};
pub(crate) use serve::{serve_quic, server};

use crate::app::App;

/// How often the other clusters are asked how far they have got.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(1);
/// The same for a node that waits for permission to act, or whose owner is silent.
const WAITING_INTERVAL: Duration = Duration::from_millis(100);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that starts waits for an answer before it acts as owner.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a message between clusters: several entries, of which one may be large.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// What to do with a cluster whose history is its own.
const COPY_AGAIN: &str = "To make this cluster a standby, copy the other one again";

type Client = PartnerServiceClient<Channel>;

/// How far a standby is behind its owner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lag {
    pub(crate) entries: u64,
    /// About their size, if the owner knows it.
    pub(crate) bytes: Option<u64>,
    /// In the shard's time.
    pub(crate) ms: u64,
}

/// A handle to the other clusters.
pub(crate) struct Partner {
    routes: Vec<Route>,
    nodes: Vec<Client>,
    token: Option<AsciiMetadataValue>,
    known: Mutex<Known>,
    /// Whether this node may act as owner.
    acts: watch::Sender<Permission>,
    /// With a witness.
    consent: Option<Consent>,
    clocks: Clocks,
    /// Number of clusters that hold the shards, with this one.
    clusters: usize,
    /// Name of the region in which this one runs.
    pub(crate) location: Option<String>,
    recovery_point: RecoveryPoint,
    /// Packets of QUIC connections that others have opened.
    losses: Arc<quic::Losses>,
}

impl Partner {
    /// Connects when there is something to send.
    pub(crate) fn new(routes: Routes, losses: Arc<quic::Losses>, clock: Arc<dyn Clock>) -> Self {
        let Routes { nodes: routes, witness, token, clusters, location } = routes;
        let nodes: Vec<Client> = routes.iter().map(Route::client).collect();
        let consent = witness.map(Consent::new);
        let (acts, known) = (watch::Sender::new(Permission::NONE), Mutex::new(Known::new(nodes.len())));
        let (clocks, recovery_point) = (Clocks::new(clock), RecoveryPoint::default());
        Self {
            routes,
            nodes,
            token,
            known,
            acts,
            consent,
            clocks,
            clusters,
            location,
            recovery_point,
            losses,
        }
    }

    /// Whether this node may act for the shards that its cluster owns: only once it knows that no other cluster has
    /// taken them over, or has waited for an answer in vain. With a witness, only while that consents.
    pub(crate) fn acts(&self) -> watch::Receiver<Permission> {
        self.acts.subscribe()
    }

    /// Whether sessions can survive the loss of any cluster: whoever takes over gets what only one of the others has.
    pub(crate) fn has_geo(&self) -> bool {
        self.clusters > 2 && self.consent.is_some()
    }

    /// A client of a node, for the entries of a shard.
    fn follow_client(&self, number: usize) -> Client {
        match &self.routes[number] {
            // With connections of their own, shards do not wait for each other's lost packets.
            route if route.quic.is_some() => route.client(),
            _ => self.nodes[number].clone(),
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.clone());
        }
        request
    }

    /// Calls nodes in turn, the responsive ones first, until one answers. If none does, the error has all reasons.
    async fn call<T, F: Future<Output = Result<tonic::Response<T>, Status>>>(
        &self,
        nodes: Vec<usize>,
        timeout: Duration,
        call: impl Fn(Client) -> F,
    ) -> Result<T, Status> {
        let nodes = self.known.lock().responsive_first(nodes);
        let mut failures = Vec::new();
        for node in nodes {
            match within(timeout, call(self.nodes[node].clone())).await {
                Err(status) if is_silence(&status) => {
                    self.known.lock().update(node, Err(status.clone()));
                    failures.push(status);
                }
                answer => return answer,
            }
        }
        Err(summarize(&failures))
    }

    /// Asks all nodes how far their clusters have got, and records the answers. Calls `heard` with each of them as soon
    /// as it arrives.
    async fn describe(&self, message: DescribeRequest, heard: impl Fn(&DescribeResponse)) {
        let sent = self.clocks.now();
        let answers = self.nodes.iter().enumerate().map(|(number, node)| {
            let request = self.request(message.clone());
            let mut node = node.clone();
            async move { (number, within(DESCRIBE_TIMEOUT, node.describe(request)).await) }
        });
        let mut answers: FuturesUnordered<_> = answers.collect();
        while let Some((number, answer)) = answers.next().await {
            let described = answer.and_then(|described| Ok((to_cluster(&described.cluster)?, described)));
            if let Ok((_, described)) = &described {
                self.check_clock(number, described.clock, Some(sent));
                heard(described);
            }
            self.known.lock().update(number, described);
        }
        self.known.lock().report(self.clusters - 1);
    }

    /// Keeps [`Partner::known`] up to date.
    async fn watch(self: Arc<Self>, app: Arc<App>) {
        let until = Instant::now() + ANSWER_TIMEOUT;
        loop {
            let groups = app.sessions.node().groups().values();
            let positions = groups.map(|group| group.standing().lineage.position.0).collect();
            let request = DescribeRequest { positions, ..DescribeRequest::default() };
            self.describe(request, |described| self.recovery_point.heard(&app, described)).await;
            self.recovery_point.sample(&app);
            if self.consent.is_none() {
                self.permit(&app, Instant::now() >= until);
            }
            self.pause(&app).await;
        }
    }

    /// With a witness: gets the permission to act, and takes over if the owner is lost.
    async fn seek_consent(self: Arc<Self>, app: Arc<App>) {
        let Some(consent) = &self.consent else { return };
        loop {
            if !self.renew(&app, consent).await {
                self.take_over_if_lost(&app, consent).await;
            }
            self.pause(&app).await;
        }
    }

    /// Waits until the next request to the others is due. That is soon while the owner may be changing.
    async fn pause(&self, app: &App) {
        let is_changing = |group: &Group| match group.is_owned() {
            true => !group.may_act(),
            false => self.known.lock().silence_of(group.standing().owner).is_some(),
        };
        let until = Instant::now() + DESCRIBE_INTERVAL;
        loop {
            tokio::time::sleep(WAITING_INTERVAL).await;
            if Instant::now() >= until || app.sessions.node().groups().values().any(is_changing) {
                return;
            }
        }
    }

    /// Without a witness: lets this node act once it knows that no other cluster has taken over.
    fn permit(&self, app: &App, has_waited: bool) {
        // A shard that another cluster has taken over is followed first, and then no longer owned.
        let is_replaced = |group: &Group| group.is_owned() && self.later_owner(group).is_some();
        if *self.acts.borrow() == Permission::UNLIMITED
            || app.sessions.node().groups().values().any(is_replaced)
        {
            return;
        }
        {
            let known = self.known.lock();
            if known.answering() + 1 < self.clusters {
                if known.is_refused() || !has_waited {
                    return;
                }
                tracing::warn!("the partner does not answer: assuming that it has not taken over");
            }
        }
        self.acts.send_replace(Permission::UNLIMITED);
    }

    /// The newest copy of a shard that another cluster has described.
    fn newest(&self, shard: ShardId) -> Option<describe_response::Shard> {
        self.known.lock().newest(shard)
    }

    /// The cluster that has taken a shard over, as far as others know and this cluster does not.
    fn later_owner(&self, group: &Group) -> Option<u128> {
        let (there, here) = (self.newest(group.shard())?, group.standing());
        let owner = to_cluster(&there.owner).ok()?;
        (there.epoch > here.lineage.epoch.0 && owner != 0 && owner != here.owner).then_some(owner)
    }

    /// Whether this cluster has entries of a shard that the owner will never have, as far as this node knows.
    fn has_parted(&self, group: &Group) -> bool {
        let here = group.standing().lineage;
        let is_other = |there: &describe_response::Shard| match there.epoch.cmp(&here.epoch.0) {
            Ordering::Less => false,
            Ordering::Equal => there.begin != here.begin.0,
            Ordering::Greater => here.position.0 >= there.begin,
        };
        let known = self.known.lock();
        known.stuck(group.shard()).is_some() || known.of_owner(group.shard()).is_some_and(is_other)
    }

    /// Why a shard of a standby cannot follow its owner, if so.
    fn problem(&self, group: &Group) -> Option<String> {
        let stuck = self.known.lock().stuck(group.shard()).cloned();
        // Known before the owner refuses to be followed.
        let parted = || format!("the owner never received the last entries of this cluster. {COPY_AGAIN}");
        stuck.or_else(|| self.has_parted(group).then(parted))
    }

    /// Reports another owner of a shard that `cluster` owns. Neither yields if both were forced into the same epoch.
    fn rivalry(&self, group: &Group, cluster: u128) -> Option<String> {
        let epoch = group.standing().lineage.epoch;
        let rival = self.known.lock().owners_in(group.shard(), epoch).find(|owner| *owner != cluster)?;
        Some(format!("cluster {rival:032x} owns it too. Stop one of the two, and make it a new standby"))
    }

    /// How far a shard of a standby is behind its owner.
    pub(crate) fn lag(&self, group: &Group) -> Option<Lag> {
        let (owner, here) = (self.newest(group.shard())?, group.standing());
        let entries = owner.position.saturating_sub(here.lineage.position.0);
        if entries == 0 {
            return Some(Lag { entries, bytes: Some(0), ms: 0 });
        }
        let bytes = owner.mean_entry_bytes.map(|mean| mean.saturating_mul(entries));
        Some(Lag { entries, bytes, ms: owner.now.saturating_sub(here.now.0) / 1_000 })
    }
}

/// Starts to follow the other clusters, or to watch whether one has taken over.
pub(crate) fn start(partner: &Arc<Partner>, app: &Arc<App>) -> Vec<JoinHandle<()>> {
    let groups = app.sessions.node().groups().values();
    let mut tasks = vec![
        tokio::spawn(Arc::clone(partner).watch(Arc::clone(app))),
        tokio::spawn(Arc::clone(partner).seek_consent(Arc::clone(app))),
        tokio::spawn(recovery_point::mark(Arc::clone(partner), Arc::clone(app))),
    ];
    for group in groups {
        tasks.push(tokio::spawn(follow::run(Arc::clone(partner), group.clone())));
        tasks.push(tokio::spawn(confirm::run(Arc::clone(partner), group.clone())));
    }
    tasks
}

/// The latest epoch in which this node knows an owner of any shard.
pub(crate) fn epoch(app: &App) -> Epoch {
    let groups = app.sessions.node().groups().values();
    groups.map(|group| group.standing().lineage.epoch).max().unwrap_or_default()
}

/// Whether this cluster owns all shards, or none of them.
pub(crate) fn role(app: &App) -> &'static str {
    let groups = app.sessions.node().groups();
    let owned = groups.values().filter(|group| group.is_owned()).count();
    let acts = groups.values().all(Group::may_act) && !app.sessions.node().is_joining();
    match owned {
        0 => "standby",
        owned if owned == groups.len() && acts => "owner",
        _ => "changing",
    }
}

/// How much a standby has, to compare it with others: the sum of its shards' positions. `None` if this cluster owns a
/// shard, or has a history of its own, or if this node is still joining it.
pub(crate) fn copied(app: &App) -> Option<u64> {
    let partner = app.partner.as_ref().filter(|_| !app.sessions.node().is_joining())?;
    let groups = app.sessions.node().groups().values();
    let positions = groups.map(|group| {
        let is_copy = !group.is_owned() && !partner.has_parted(group);
        is_copy.then(|| group.standing().lineage.position.0)
    });
    positions.sum()
}

/// How far all shards of a standby are behind their owner. `None` if this cluster owns one.
pub(crate) fn lag(app: &App) -> Option<Lag> {
    let partner = app.partner.as_ref()?;
    let groups = app.sessions.node().groups().values();
    let lags: Vec<Lag> =
        groups.map(|group| partner.lag(group).filter(|_| !group.is_owned())).collect::<Option<_>>()?;
    Some(Lag {
        entries: lags.iter().map(|lag| lag.entries).sum(),
        bytes: lags.iter().map(|lag| lag.bytes).sum(),
        ms: lags.iter().map(|lag| lag.ms).max()?,
    })
}

/// How many packets to other clusters are lost, in percent. `None` without QUIC, or if hardly any were sent.
pub(crate) fn packet_loss_percent(app: &App) -> Option<f64> {
    let percent = app.partner.as_ref()?.losses.percent()?;
    Some((percent * 100.0).round() / 100.0)
}

/// The state of all clusters that hold the shards, as this node knows it.
pub(crate) fn status(app: &App) -> Value {
    let node = app.sessions.node();
    let others = app.partner.as_ref().map(|partner| partner.known.lock().status(partner.consent.is_some()));
    let shards: Vec<Value> = node.groups().values().map(|group| shard_status(app, group)).collect();
    json!({"role": role(app), "cluster": format!("{:032x}", node.identity().cluster), "partner": others,
        "degraded": app.sessions.is_degraded(), "shards": shards})
}

fn shard_status(app: &App, group: &Group) -> Value {
    let Lineage { position, epoch, .. } = group.standing().lineage;
    let partner = app.partner.as_ref().filter(|_| !group.is_owned());
    let lag = partner.and_then(|partner| partner.lag(group));
    let problem = app.partner.as_ref().and_then(|partner| match group.is_owned() {
        true => partner.rivalry(group, app.sessions.node().identity().cluster),
        false => partner.problem(group),
    });
    json!({"shard": group.shard().0, "owned": group.is_owned(), "epoch": epoch.0, "position": position.0,
        "behind": lag.map(|lag| lag.entries), "behind_bytes": lag.and_then(|lag| lag.bytes),
        "behind_ms": lag.map(|lag| lag.ms), "problem": problem})
}

/// Waits for the answer to a call, for a limited time.
async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(timeout, call).await;
    Ok(answer.map_err(|_| Status::deadline_exceeded("it does not answer"))??.into_inner())
}

/// One error for the failures of several nodes: the first refusal, or else all distinct reasons.
fn summarize(failures: &[Status]) -> Status {
    let mut reasons = Vec::new();
    for status in failures {
        if !is_silence(status) {
            return status.clone();
        }
        if !reasons.contains(&status.message()) {
            reasons.push(status.message());
        }
    }
    Status::unavailable(if reasons.is_empty() { "it has no known nodes".into() } else { reasons.join("; ") })
}

/// Whether nobody has answered. A refusal, such as of the token, is an answer.
fn is_silence(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled)
}

/// Compares the rows of a shard with another cluster's, if both know their digest before the same entry.
fn compare(group: &Group, position: u64, digest: &[u8]) -> Result<(), Status> {
    let position = Position(position);
    match group.digest_at(position) {
        Some(ours) if ours.0 != to_cluster(digest)? => {
            Err(Status::data_loss(format!("the rows before position {position} differ between the clusters")))
        }
        _ => Ok(()),
    }
}

/// Where a copy ends. Nobody needs its chain: copies of one epoch that begin at the same position have the same
/// history.
fn lineage(position: u64, epoch: u64, begin: u64) -> Lineage {
    Lineage { position: Position(position), epoch: Epoch(epoch), begin: Position(begin), chain: 0 }
}

fn to_cluster(bytes: &[u8]) -> Result<u128, Status> {
    let bytes =
        bytes.try_into().map_err(|_| Status::invalid_argument("expected a cluster id of 16 bytes"))?;
    Ok(u128::from_be_bytes(bytes))
}
