//! The audit log: administrative actions and denials, chained under a key in shard 0.
//!
//! An entry first goes into this node's spool, and from there into the chain. So an action needs no quorum to be
//! recorded, and a standby keeps its entries until it is the owner.
//!
//! - **Invariant:** an action is in the spool before it begins, unless the disk refuses it.
//! - **Invariant:** an entry leaves the spool only once this node's replica has its row, and gets only one row.
//! - **Not here:** which requests are recorded, and the sinks.

mod chain;
mod floods;
mod keys;
mod reading;
mod spool;
#[cfg(test)]
mod tests;
mod verify;

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::{
    ApiError, Result,
    audit::{AuditEntry, AuditOutcome},
    error,
};
use consensus::Group;
use ids::{ShardId, Timestamp};
use machine::{AuditUpdate, Command, audit_sent};
use parking_lot::Mutex;
use storage::SetAside;
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

pub use self::keys::Keys;
use self::{floods::Floods, spool::Spool};
use crate::{errors, shards::Shards};

/// With this many entries in the spool, only essential actions are admitted.
const SPOOL_MAX: usize = 100_000;
/// With this many, refusals are only counted, so that they never keep an action out.
const SPOOL_FOR_REFUSALS: usize = SPOOL_MAX / 2;
/// Number of entries in one command.
const ENTRIES_PER_COMMAND: usize = 64;
/// The period of the allowances in `floods.rs`, and the interval at which rows expire.
const PERIOD: Duration = Duration::from_secs(60);
/// Interval at which entries that nobody waits for are written to the spool's file.
const PERSIST_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the chain could not be extended.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a reader, or a node that stops, waits for the spool to be chained.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of the audit log.
#[derive(Debug)]
pub struct Options {
    /// The keys.
    pub keys: Keys,
    /// How long a row is kept.
    pub retention: Duration,
    /// Whether a row is also kept until the HTTPS sink has it.
    pub awaits_sink: bool,
}

/// Records, lists and verifies entries.
pub struct Audit {
    shards: Shards,
    /// The name of this node.
    name: String,
    keys: Arc<Keys>,
    retention: Duration,
    awaits_sink: bool,
    spool: Arc<Spool>,
    /// Whether the last write of the spool has failed.
    is_disk_failing: AtomicBool,
    floods: Mutex<Floods>,
    finished: Notify,
    /// Held during a proposal, which another one of this node would only make void.
    proposing: tokio::sync::Mutex<()>,
    verifying: Arc<Semaphore>,
    failing_sinks: Mutex<BTreeMap<&'static str, bool>>,
}

impl Audit {
    /// Reads the spool of the node with this name.
    ///
    /// # Errors
    ///
    /// The spool cannot be read.
    pub fn open(shards: Shards, name: String, options: Options) -> io::Result<Self> {
        let (keys, directory) = (Arc::new(options.keys), shards.node().data_directory());
        // A node that has copied its owner anew has left its spool with its former data.
        let former = SetAside::new(directory).former_files(spool::FILE).map_err(io::Error::other)?;
        let (spool, rejected) = Spool::open(directory, &former, Arc::clone(&keys))?;
        let audit = Self {
            shards,
            name,
            keys,
            retention: options.retention,
            awaits_sink: options.awaits_sink,
            spool: Arc::new(spool),
            is_disk_failing: AtomicBool::new(false),
            floods: Mutex::default(),
            finished: Notify::new(),
            proposing: tokio::sync::Mutex::new(()),
            verifying: Arc::new(Semaphore::new(1)),
            failing_sinks: Mutex::default(),
        };
        if rejected > 0 {
            tracing::error!(lines = rejected, "the audit spool had lines that no configured key has written");
            let outcome = AuditOutcome::Failed;
            audit.finish(AuditEntry { outcome, count: rejected, ..audit.entry("ReadAuditSpool") });
        }
        Ok(audit)
    }

    /// A new entry of this node, with an unknown outcome.
    #[must_use]
    pub fn entry(&self, action: &str) -> AuditEntry {
        AuditEntry {
            id: new_id(),
            at: self.now().into(),
            action: action.to_owned(),
            count: 1,
            node: self.name.clone(),
            region: self.shards.node().identity().region.0,
            ..AuditEntry::default()
        }
    }

    /// Records the start of this node, by which a new configuration, a new release or a restore shows.
    pub fn record_start(&self, configuration: &str) {
        let started = serde_json::json!({
            "release": env!("CARGO_PKG_VERSION"),
            "cluster": format!("{:032x}", self.shards.node().identity().cluster),
            "configuration": format!("{:032x}", machine::hash(&[configuration])),
        });
        let request = Some(started.to_string());
        self.finish(AuditEntry { outcome: AuditOutcome::Done, request, ..self.entry("StartNode") });
    }

    /// The time of this node.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.shards.node().clock().wall()
    }

    /// Stores that an action is about to begin. [`Audit::finish`] or [`Audit::finish_or_count`] must follow.
    ///
    /// # Errors
    ///
    /// The spool is full, and the action is not essential.
    pub async fn begin(&self, entry: &AuditEntry, is_essential: bool) -> Result<()> {
        if !is_essential && self.spool.count() >= SPOOL_MAX {
            let detail = format!(
                "{SPOOL_MAX} entries wait at this node for the audit log, which needs a quorum; \
                 until then it takes only the actions that repair a cluster"
            );
            return Err(ApiError {
                retry_after_ms: Some(10_000),
                ..ApiError::new(error::OVERLOADED, detail)
            });
        }
        self.spool.begin(entry);
        self.persist().await;
        Ok(())
    }

    /// Records an entry.
    pub fn finish(&self, entry: AuditEntry) {
        self.spool.finish(entry);
        self.finished.notify_one();
    }

    /// Records the entry of a request that has changed nothing, or counts it if its sender has too many of them.
    pub fn finish_or_count(&self, entry: AuditEntry) {
        let (id, has_room) = (entry.id.clone(), self.spool.count() < SPOOL_FOR_REFUSALS);
        let admitted = self.floods.lock().admit(entry, has_room);
        match admitted {
            Some(entry) => self.finish(entry),
            None => self.spool.withdraw(&id),
        }
    }

    /// Waits until all entries so far are on this node's disk. If that is full they stay in memory, because the actions
    /// that free it must go on.
    pub async fn persist(&self) {
        let spool = Arc::clone(&self.spool);
        let written = spawn_blocking(move || spool.persist()).await;
        let failure = written.unwrap_or_else(|error| Err(io::Error::other(error))).err();
        let was_failing = self.is_disk_failing.swap(failure.is_some(), Ordering::Relaxed);
        if let Some(error) = failure.filter(|_| !was_failing) {
            tracing::warn!(%error, "cannot write the audit spool; a crash would lose the entries that wait");
        }
    }

    /// The number of entries that wait at this node to be chained.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.spool.waiting_count()
    }

    /// Chains this node's entries and lets old rows expire, until the node stops.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.keep_chaining() => {}
            () = self.keep_persisting() => {}
            () = self.keep_expiring() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
        self.record_counts();
        self.persist().await;
        // The node may never come back.
        let _ = timeout(CATCH_UP_TIMEOUT, self.chain_all()).await;
    }

    async fn keep_chaining(&self) {
        loop {
            match self.chain_all().await {
                Ok(()) => self.finished.notified().await,
                Err(error) => {
                    tracing::debug!(%error, "entries wait for the audit log");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn keep_persisting(&self) {
        let mut period_began = Instant::now();
        loop {
            if period_began.elapsed() >= PERIOD && self.spool.count() < SPOOL_FOR_REFUSALS {
                period_began = Instant::now();
                self.record_counts();
            }
            self.persist().await;
            sleep(PERSIST_INTERVAL).await;
        }
    }

    async fn keep_expiring(&self) {
        loop {
            sleep(PERIOD).await;
            // What fails is tried again in the next period.
            while self.expire_some().await == Ok(true) {
                sleep(Duration::from_millis(100)).await;
            }
        }
    }

    fn record_counts(&self) {
        let counts = self.floods.lock().end_period();
        for entry in counts {
            // The spool may have withdrawn the id of the first counted request.
            self.finish(AuditEntry { id: new_id(), ..entry });
        }
    }

    fn group(&self) -> Result<&Group> {
        self.shards.group(ShardId(0))
    }

    async fn chain_all(&self) -> Result<()> {
        // Boxed, because a proposal is large, and would be part of every future that reads the log.
        while Box::pin(self.chain_some()).await? {
            // A proposal is void if that of another node comes first, so they must not keep in step.
            sleep(Duration::from_millis(rand::random_range(1..30))).await;
        }
        Ok(())
    }

    /// Proposes the oldest entries of the spool. Returns whether any still wait.
    async fn chain_some(&self) -> Result<bool> {
        let _proposing = self.proposing.lock().await;
        let group = self.group()?;
        if !self.settle(group) {
            return Ok(false);
        }
        if !group.is_owned() {
            return Err(ApiError::standby());
        }
        self.shards.read(group).await?;
        // No snapshot is needed: the head is read first, and the update is void if that has changed since.
        let update = {
            let (view, (_, entries)) = (group.latest(), self.spool.waiting(0, ENTRIES_PER_COMMAND));
            let update = chain::extend(&view, &self.keys, self.now(), &entries);
            view.check().map_err(errors::storage)?;
            update
        };
        if let Some(update) = update {
            self.propose(update).await?;
        }
        Ok(self.settle(group))
    }

    /// Drops the entries that this node's replica has. Returns whether any still wait.
    fn settle(&self, group: &Group) -> bool {
        let tables = group.latest();
        self.spool.settle(|entry| chain::is_chained(&tables, entry));
        self.spool.waiting_count() > 0
    }

    /// Returns once this node's replica has applied the update.
    async fn propose(&self, update: AuditUpdate) -> Result<()> {
        let group = self.group()?;
        Box::pin(self.shards.propose(group, Command::Audit(Box::new(update)))).await?;
        self.shards.read(group).await
    }

    /// Whether this node does what only one in the cluster should.
    #[must_use]
    pub fn is_in_charge(&self) -> bool {
        self.group().is_ok_and(|group| group.is_leader() && group.is_owned())
    }

    /// Returns whether rows were due.
    async fn expire_some(&self) -> Result<bool> {
        let group = self.group()?.clone();
        // The shard's time does not follow a clock that jumps.
        let Some(now) = group.now().filter(|_| self.is_in_charge()) else { return Ok(false) };
        let retention = u64::try_from(self.retention.as_micros()).unwrap_or(u64::MAX);
        let before = Timestamp(now.0.saturating_sub(retention));
        let (keys, awaits_sink) = (Arc::clone(&self.keys), self.awaits_sink);
        // This reads all the rows of a key that is lost.
        let due = spawn_blocking(move || {
            let view = group.view();
            let through = if awaits_sink { chain::received(&view, audit_sent(&view)) } else { u64::MAX };
            let update = chain::expire(&view, &keys, before, through);
            view.check().map(|()| update).map_err(errors::storage)
        });
        let Some(update) = due.await.map_err(|_| ApiError::stopping())?? else { return Ok(false) };
        self.propose(update).await.map(|()| true)
    }
}

impl std::fmt::Debug for Audit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Audit").field("name", &self.name).finish_non_exhaustive()
    }
}

fn new_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
