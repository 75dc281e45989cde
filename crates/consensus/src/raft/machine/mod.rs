//! The state machine: applies entries to the state database.
//!
//! What a command does to the rows is decided in `machine/src/apply.rs`.

mod snapshot;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use ::machine::{Command, MACHINE_VERSION_MIN, Read as _, ShardRow};
use futures_util::{Stream, StreamExt as _};
use ids::{Epoch, NodeId, Position, ShardId};
use openraft::{
    OptionalSend,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use storage::{RowDigest, StateDb};
use tokio::{sync::watch, time::Instant};

use self::snapshot::{Snapshot, SnapshotMeta};
pub(crate) use self::snapshot::{SnapshotSource, copy};
use super::{
    LogId, Reply, StoredMembership, Types,
    activity::{Activity, is_routine, is_tick},
    apply::{Decoded, Payload, apply_entry},
    digests::{Difference, Digests, RecordedDigest},
    records,
    sizes::Sizes,
};
use crate::{
    Effects, Observer,
    mutants::{self, Mutant},
    versions,
};

/// Maximum number of entries per write batch.
const BATCH_ENTRIES: usize = 64;
/// Pause between attempts of a write that fails.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How far a shard has applied its log, and the membership at that point.
#[derive(Debug, Clone, Default)]
pub(crate) struct Applied {
    pub(crate) id: Option<LogId>,
    pub(crate) membership: Arc<StoredMembership>,
}

/// The state machine of a shard.
#[derive(Debug, Clone)]
pub struct StateMachine {
    db: Arc<StateDb>,
    shard: ShardId,
    /// Id of this cluster.
    cluster: u128,
    /// Whether this cluster owns the shard.
    is_owned: Arc<AtomicBool>,
    /// Whether another cluster could.
    epoch: Arc<AtomicU64>,
    /// The feature level in effect, up to [`MACHINE_VERSION_MIN`] at least; 0 before the first entry.
    level: Arc<AtomicU32>,
    effects: Effects,
    observer: Arc<dyn Observer>,
    /// This node, and the index of the first entry that no earlier process of it can have applied.
    first_new: Option<(NodeId, u64)>,
    activity: Arc<Mutex<Activity>>,
    applied: Arc<Mutex<Applied>>,
    /// The index of the first entry that is not applied.
    next: Arc<watch::Sender<u64>>,
    /// What is known to be flushed, and may therefore be reported as a snapshot.
    flushed: Arc<Mutex<Applied>>,
    /// What the flush of all shards has just made durable. The next snapshot reports it without another flush.
    captured: Arc<Mutex<Option<Applied>>>,
    /// The error, while rows cannot be written.
    failing: Arc<Mutex<Option<String>>>,
    /// The digests before the latest entries that requested one.
    digests: Arc<Digests>,
    sizes: Arc<Mutex<Sizes>>,
    /// Why this replica has stopped permanently, if it has.
    broken: Arc<Mutex<Option<String>>>,
    /// Whether it stopped because its rows differ from the majority's.
    diverged: Arc<AtomicBool>,
    /// Whether it may no longer change rows. Locked while it does: Raft does not wait for that when it shuts down.
    is_closed: Arc<tokio::sync::Mutex<bool>>,
}

impl StateMachine {
    /// Opens a shard's state machine at the last entry that it had applied.
    ///
    /// # Errors
    ///
    /// The read fails, or the stored record is corrupt.
    pub fn open(db: Arc<StateDb>, shard: ShardId) -> io::Result<Self> {
        Self::with_observer(db, (0, shard), Effects::new(), Arc::new(()))
    }

    pub(crate) fn with_observer(
        db: Arc<StateDb>,
        (cluster, shard): (u128, ShardId),
        effects: Effects,
        observer: Arc<dyn Observer>,
    ) -> io::Result<Self> {
        let applied = match db.applied(shard)? {
            Some(bytes) => {
                let (id, membership) = records::open_applied(&bytes)?;
                Applied { id, membership: Arc::new(membership) }
            }
            None => Applied::default(),
        };
        Ok(Self::starting_at(db, (cluster, shard), effects, observer, applied))
    }

    /// A state machine that has applied this much, whatever the database says.
    pub(crate) fn starting_at(
        db: Arc<StateDb>,
        (cluster, shard): (u128, ShardId),
        effects: Effects,
        observer: Arc<dyn Observer>,
        applied: Applied,
    ) -> Self {
        let row = db.latest(shard).shard();
        let changed_index = applied.id.map_or(0, |id| id.index());
        let activity = Activity { changed_index, changed_position: row.position, ticked: None };
        Self {
            db,
            shard,
            cluster,
            is_owned: Arc::new(AtomicBool::new(row.is_owned_by(cluster))),
            epoch: Arc::new(AtomicU64::new(row.epoch.0)),
            level: Arc::new(AtomicU32::new(known_level(&row))),
            effects,
            observer,
            first_new: None,
            activity: Arc::new(Mutex::new(activity)),
            flushed: Arc::new(Mutex::new(applied.clone())),
            next: Arc::new(watch::Sender::new(next_index(&applied))),
            applied: Arc::new(Mutex::new(applied)),
            captured: Arc::default(),
            failing: Arc::default(),
            digests: Arc::default(),
            sizes: Arc::default(),
            broken: Arc::default(),
            diverged: Arc::default(),
            is_closed: Arc::default(),
        }
    }

    /// Makes the entries from an index on count as new, once the node is a member of the shard.
    pub(crate) fn with_first_new(self, node: NodeId, index: u64) -> Self {
        Self { first_new: Some((node, index)), ..self }
    }

    /// Whether the entry at an index is one for [`Observer::observe_new`].
    fn is_new(&self, index: u64, members: &StoredMembership) -> bool {
        let is_member = |node: NodeId| members.membership().get_node(&node.0).is_some();
        self.first_new.is_some_and(|(node, first)| index >= first && is_member(node))
    }

    pub(crate) fn activity(&self) -> Activity {
        *self.activity.lock()
    }

    pub(crate) fn applied(&self) -> Applied {
        self.applied.lock().clone()
    }

    /// The index of the first entry whose rows readers cannot see. Rows are visible before [`Self::applied`] moves.
    pub(crate) fn next_visible(&self) -> io::Result<u64> {
        let Some(record) = self.db.applied(self.shard)? else { return Ok(0) };
        Ok(records::open_applied(&record)?.0.map_or(0, |id| id.index() + 1))
    }

    /// Whether this cluster owns the shard, as far as this replica has applied its log.
    pub(crate) fn is_owned(&self) -> bool {
        self.is_owned.load(Ordering::SeqCst)
    }

    /// The epoch of the shard's last applied entry.
    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::SeqCst))
    }

    /// Whether this replica has applied entries, and is below [`MACHINE_VERSION_MIN`].
    pub(crate) fn is_outdated(&self) -> bool {
        (1..MACHINE_VERSION_MIN).contains(&self.level.load(Ordering::SeqCst))
    }

    /// Reads the owner, the epoch and the feature level from the shard's row again.
    pub(crate) fn reload_row(&self) {
        let row = self.db.latest(self.shard).shard();
        self.level.store(known_level(&row), Ordering::SeqCst);
        self.epoch.store(row.epoch.0, Ordering::SeqCst);
        let is_owned = row.is_owned_by(self.cluster);
        if self.is_owned.swap(is_owned, Ordering::SeqCst) != is_owned {
            let shard = self.shard;
            if is_owned {
                tracing::info!(%shard, "this cluster owns the shard now");
            } else {
                tracing::info!(%shard, "another cluster owns the shard now; this one is its standby");
            }
        }
    }

    fn set_applied(&self, applied: Applied) {
        let next = next_index(&applied);
        *self.applied.lock() = applied;
        // Last, because whoever has waited for an entry goes on to read the members, and may remove a node by them.
        self.next.send_replace(next);
    }

    /// Waits until the entry at `index` is applied.
    pub(crate) async fn wait_until_applied(&self, index: u64) {
        // The sender lives as long as `self`.
        let _ = self.next().wait_for(|next| *next > index).await;
    }

    /// The index of the first entry that is not applied.
    pub(crate) fn next(&self) -> watch::Receiver<u64> {
        self.next.subscribe()
    }

    /// Waits until no rows are being changed, and refuses further changes.
    pub(crate) async fn close(&self) {
        *self.is_closed.lock().await = true;
    }

    async fn while_open(&self) -> io::Result<tokio::sync::MutexGuard<'_, bool>> {
        let is_closed = self.is_closed.lock().await;
        if *is_closed { Err(io::Error::other("the replica has moved away")) } else { Ok(is_closed) }
    }

    pub(crate) fn failing(&self) -> Option<String> {
        self.failing.lock().clone()
    }

    pub(crate) fn broken(&self) -> Option<String> {
        self.broken.lock().clone()
    }

    /// Why this replica has stopped, if its rows differ from the majority's.
    pub(crate) fn diverged(&self) -> Option<String> {
        self.broken().filter(|_| self.diverged.load(Ordering::SeqCst))
    }

    pub(crate) fn mean_entry_bytes(&self, after: Position) -> Option<u64> {
        self.sizes.lock().mean_after(after)
    }

    /// The latest digest that an entry requested.
    pub(crate) fn last_digest(&self) -> Option<RecordedDigest> {
        self.digests.last()
    }

    /// The digest before the entry at a position, if it is one of the latest that entries requested.
    pub(crate) fn digest_at(&self, position: Position) -> Option<RowDigest> {
        self.digests.find(|digest| digest.position == position).map(|digest| digest.digest)
    }

    /// The digest before the entry at `index`, once that is applied, if the entry requested one.
    pub(crate) async fn digest_before(&self, index: u64) -> Option<RecordedDigest> {
        self.wait_until_applied(index).await;
        self.digests.find(|digest| digest.index == index)
    }

    /// Records the digest of the rows before an entry. Stops this replica if the entry says that the majority had
    /// another digest at an earlier position.
    fn check_digest(&self, index: u64, entry: &record::Entry) -> io::Result<()> {
        if entry.position != Position(self.db.latest(self.shard).shard().position.0 + 1) {
            return Ok(());
        }
        if let Err(Difference { position, ours, agreed }) = self.digests.compare(entry) {
            self.diverged.store(true, Ordering::SeqCst);
            return Err(self.stop_permanently(format!(
                "the rows of shard {} differ from the majority's: before position {position}, the digest was \
                 {ours} here and {agreed} on most replicas; replace this node",
                self.shard
            )));
        }
        // The digest covers only rows that are written.
        self.retry_until_written(self.db.write_out(self.shard))?;
        let digest = self.db.digest(self.shard)?;
        self.digests.push(RecordedDigest { index, position: entry.position, digest });
        Ok(())
    }

    /// Stops this replica before a feature level takes effect that this release does not support.
    fn check_version(&self, entry: &record::Entry) -> io::Result<()> {
        for command in &entry.commands {
            let Command::Finalize { machine_version } = command else { continue };
            versions::check(*machine_version).map_err(|error| self.stop_permanently(error.to_string()))?;
        }
        Ok(())
    }

    fn stop_permanently(&self, reason: String) -> io::Error {
        tracing::error!(shard = %self.shard, reason, "stopped this replica permanently");
        *self.broken.lock() = Some(reason.clone());
        io::Error::new(io::ErrorKind::InvalidData, reason)
    }

    /// Applies entries in one batch. Effects follow once its rows are visible. Replies also wait while the disk is
    /// full.
    fn apply_batch(&self, entries: Vec<Decoded>) -> io::Result<Vec<(ApplyResponder<Types>, Reply)>> {
        self.observer.applying(self.shard);
        let mut applied = self.applied();
        let mut batch = self.db.batch(self.shard);
        let commands = entries.iter().map(Decoded::commands).sum();
        batch.reserve(commands);
        let mut replies: Vec<(ApplyResponder<Types>, Reply)> = Vec::new();
        let (mut effects, mut begins_epoch) = (Vec::with_capacity(commands * 2), false);
        let mut activity = self.activity();
        for Decoded { log_id, payload, responder } in entries {
            assert!(applied.id < Some(log_id), "entry {log_id} of shard {} is out of order", self.shard);
            let is_change =
                !matches!(&payload, Payload::Normal(entry, _) if entry.commands.iter().all(is_routine));
            let reply = match payload {
                Payload::Blank => Reply::default(),
                Payload::Membership(membership) => {
                    applied.membership = Arc::new(StoredMembership::new(Some(log_id), membership));
                    Reply::default()
                }
                Payload::Normal(entry, body) => {
                    self.check_version(&entry)?;
                    begins_epoch |= entry.link().begins;
                    self.sizes.lock().push(entry.position, body.len());
                    let mut emit = |effect| effects.push((log_id.committed_leader_id().term, effect));
                    let is_new = self.is_new(log_id.index(), &applied.membership);
                    if is_new && entry.commands.iter().any(is_tick) {
                        activity.ticked = Some(Instant::now());
                    }
                    if is_change {
                        activity.changed_position = entry.position;
                    }
                    apply_entry(&mut batch, (self.observer.as_ref(), is_new), (entry, &body), &mut emit)
                }
            };
            if is_change {
                activity.changed_index = log_id.index();
            }
            applied.id = Some(log_id);
            replies.extend(responder.map(|responder| (responder, reply)));
        }
        let record = records::seal_applied(applied.id.as_ref(), &applied.membership);
        if mutants::is_on(Mutant::ReplyBeforeApply) {
            self.set_applied(applied.clone());
            for (responder, reply) in replies.drain(..) {
                responder.send(reply);
            }
            std::thread::park_timeout(Duration::from_millis(20));
        }
        let mut written = Ok(());
        // A batch in which a read has failed is not.
        let is_visible =
            || self.db.applied(self.shard).is_ok_and(|stored| stored.as_deref() == Some(&record[..]));
        self.effects.write_and_deliver(effects, || match batch.commit(&record) {
            // The rows are in memory, where the engine sees them. Waiting for the disk in here would block it.
            Err(error) if error.is_io() && is_visible() => {
                written = Err(error);
                Ok(())
            }
            committed => committed,
        })?;
        self.retry_until_written(written)?;
        if begins_epoch || self.level.load(Ordering::SeqCst) < MACHINE_VERSION_MIN {
            self.reload_row();
        }
        *self.activity.lock() = activity;
        self.set_applied(applied);
        Ok(replies)
    }

    /// Retries a failed write while the machine fails it. Nothing is lost meanwhile, and the amount of unwritten
    /// rows in memory is bounded.
    fn retry_until_written(&self, mut result: Result<(), storage::Error>) -> io::Result<()> {
        while let Err(error) = result {
            if !error.is_io() {
                return Err(error.into());
            }
            if self.failing.lock().replace(error.to_string()).is_none() {
                tracing::error!(shard = %self.shard, %error, "cannot write state; retrying");
            }
            // This blocks only this shard: other shards and heartbeats continue.
            tokio::task::block_in_place(|| std::thread::park_timeout(RETRY_PAUSE));
            result = self.db.write_out(self.shard);
        }
        if self.failing.lock().take().is_some() {
            tracing::info!(shard = %self.shard, "resumed writing state");
        }
        Ok(())
    }
}

/// The feature level of a shard; 0 while it has no entries, since the first one may set any.
fn known_level(row: &ShardRow) -> u32 {
    if row.position == Position::default() { 0 } else { row.machine_version }
}

fn next_index(applied: &Applied) -> u64 {
    applied.id.map_or(0, |id| id.index() + 1)
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied();
        Ok((applied.id, Arc::unwrap_or_clone(applied.membership)))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let _open = self.while_open().await?;
        // Digests are taken between batches, so that they cover exactly the rows before their entry.
        let mut next: Option<Decoded> = None;
        loop {
            let mut batch = Vec::new();
            while batch.len() < BATCH_ENTRIES {
                let decoded = match next.take() {
                    Some(decoded) => decoded,
                    None => match entries.next().await {
                        Some(entry) => Decoded::from(entry?)?,
                        None => break,
                    },
                };
                if let Some(entry) = decoded.digest_check() {
                    if !batch.is_empty() {
                        next = Some(decoded);
                        break;
                    }
                    self.check_digest(decoded.log_id.index(), entry)?;
                }
                batch.push(decoded);
            }
            if batch.is_empty() {
                return Ok(());
            }
            for (responder, reply) in self.apply_batch(batch)? {
                responder.send(reply);
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotSource) -> io::Result<()> {
        let _open = self.while_open().await?;
        self.replace_state(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let flushed = self.flushed.lock().clone();
        Ok(flushed.id.is_some().then(|| self.snapshot(flushed)))
    }
}
