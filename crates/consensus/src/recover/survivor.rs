//! The data directory of a node that has survived its cluster.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::stream;
use ids::{NodeId, SessionId, ShardId};
use keyring::Masters;
use machine::{Command, ScheduleUpdate, SlotAction};
use openraft::{
    EntryPayload,
    storage::{RaftLogStorage as _, RaftStateMachine as _},
};
use storage::{Directory, Identity, LogDb, LogOptions, StateDb, StateOptions};

use super::Error;
use crate::{
    encryption::load_ring,
    raft::{LogId, LogStore, StateMachine, records},
};

/// Options for the survivors' databases, which are read and written once.
const STATE: StateOptions = StateOptions { block_cache_bytes: 64 << 20, cached_rows: 4_096 };
const LOG: LogOptions = LogOptions { tail_bytes: 1 << 20, queue_len: 64, batch_bytes: 8 << 20, sync: true };
/// Maximum bytes of log entries applied at once.
const READ_BYTES: usize = 8 << 20;
/// Maximum number of sessions that the report names per shard.
const SESSIONS_MAX: usize = 10_000;

/// A survivor's directory.
pub(super) struct Survivor {
    pub(super) path: PathBuf,
    pub(super) directory: Directory,
    log: LogDb,
    /// A copy. Logs are applied to it, including entries that may never have been committed: if the recovery fails, the
    /// old cluster can still be started with its own data.
    pub(super) state: Arc<StateDb>,
    _copy: Scratch,
}

/// A directory that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    /// A directory next to `path`, so that files can be linked. Removes the one that an earlier attempt has
    /// left.
    fn next_to(path: &Path) -> io::Result<Self> {
        let scratch = with_suffix(path, ".recovering-state");
        if scratch.exists() {
            std::fs::remove_dir_all(&scratch)?;
        }
        Ok(Self(scratch))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // If this fails, the next attempt removes the directory.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The path with a suffix appended to its last component.
pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

/// How far a replica's log reaches, and how much of it is known to be committed.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogExtent {
    pub(super) last: Option<LogId>,
    pub(super) committed: Option<LogId>,
    /// An entry that was committed when an earlier replica on this node was deleted.
    pub(super) deleted_at: Option<LogId>,
}

impl Survivor {
    pub(super) async fn open(path: &Path, masters: &Masters) -> Result<Self, Error> {
        if !path.exists() || Directory::is_new(path)? {
            return Err(Error::NotANode(path.to_owned()));
        }
        // The directory already has an identity, so this one is not used.
        let unused =
            Identity { cluster: 0, node: NodeId(0), region: ids::RegionId(0), shards: 0, joined: false };
        let directory = Directory::open(path, &unused)?;
        let ring = load_ring(path, masters).await?;
        let log = LogDb::open_with(&path.join("log"), LOG, ring.clone())?;
        let copy = Scratch::next_to(path)?;
        StateDb::open_with(&path.join("state"), STATE, ring.clone())?.checkpoint(&copy.0)?;
        let state = Arc::new(StateDb::open_with(&copy.0, STATE, ring)?);
        Ok(Self { path: path.to_owned(), directory, log, state, _copy: copy })
    }

    pub(super) async fn extent(&self, shard: ShardId) -> Result<LogExtent, Error> {
        let mut log = LogStore::new(self.log.shard(shard)?);
        let ends = log.get_log_state().await?;
        let applied = self.state.applied(shard)?.map(|bytes| records::open_applied(&bytes)).transpose()?;
        let applied = applied.and_then(|(id, _)| id);
        let committed = log.read_committed().await?;
        let deleted_at =
            self.directory.tombstone(shard)?.map(|bytes| records::open_log_id(&bytes)).transpose()?;
        // A deletion removes the rows first. Without them, a log is only of use from its first entry on.
        if applied.is_none() && ends.last_purged_log_id.is_some() {
            return Ok(LogExtent { last: None, committed: None, deleted_at });
        }
        Ok(LogExtent { last: ends.last_log_id.max(applied), committed: committed.max(applied), deleted_at })
    }

    /// Applies a shard's whole log. Returns the sessions affected by entries after `committed`.
    pub(super) async fn apply(&self, shard: ShardId, committed: u64) -> Result<BTreeSet<SessionId>, Error> {
        let mut machine = StateMachine::open(Arc::clone(&self.state), shard)?;
        let log = self.log.shard(shard)?;
        let mut undecided = BTreeSet::new();
        loop {
            let applied = machine.applied_state().await?.0;
            let next = applied.map_or(0, |id| id.index() + 1);
            let read = log.read(next..u64::MAX, READ_BYTES)?;
            if read.is_empty() {
                return Ok(undecided);
            }
            let entries = read.iter().map(records::open_entry).collect::<io::Result<Vec<_>>>()?;
            for entry in entries.iter().filter(|entry| entry.log_id.index() > committed) {
                let EntryPayload::Normal(body) = &entry.payload else { continue };
                let decoded = record::Entry::decode(body.bytes.clone()).map_err(records::invalid)?;
                let sessions = decoded.commands.iter().flat_map(sessions_of);
                undecided.extend(sessions.take(SESSIONS_MAX.saturating_sub(undecided.len())));
            }
            machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
        }
    }
}

fn sessions_of(command: &Command) -> Vec<SessionId> {
    match command {
        Command::StartSession(start) => vec![start.session],
        Command::ResolveStep(resolve) => vec![resolve.session],
        Command::Resume(resume) => vec![resume.session],
        Command::Named { command, .. } => sessions_of(command),
        Command::Versions(update) => update.session().into_iter().collect(),
        Command::Redispatch(steps) | Command::GiveBack(steps) | Command::Suspect { steps, .. } => {
            steps.iter().map(|(session, _)| *session).collect()
        }
        Command::Signal { session, .. }
        | Command::Approve { session, .. }
        | Command::Cancel { session, .. }
        | Command::Retry { session }
        | Command::Pause { session, .. }
        | Command::Correct { session, .. }
        | Command::Import { session, .. }
        | Command::Delete { session }
        | Command::CountStopped { session, .. }
        | Command::Review { session, .. }
        | Command::Once { session, .. }
        | Command::ImportSession { session, .. } => vec![*session],
        Command::Schedule {
            update: ScheduleUpdate::Fire { action: SlotAction::Start(start), .. }, ..
        } => vec![start.session],
        Command::PutDefinition(_)
        | Command::ApplyWorkflow { .. }
        | Command::Unreferenced { .. }
        | Command::ClaimKey { .. }
        | Command::PutChunk(_)
        | Command::FireTimers
        | Command::CheckDigest { .. }
        | Command::LimitQueue { .. }
        | Command::Token(_)
        | Command::LimitTenant { .. }
        | Command::RecordRegionUse(_)
        | Command::ResumeTenant { .. }
        | Command::Tenant { .. }
        | Command::Tally
        | Command::Names(_)
        | Command::World(_)
        | Command::ClearCache { .. }
        | Command::Memory { .. }
        | Command::DeleteConversation { .. }
        | Command::Schedule { .. }
        | Command::Finalize { .. }
        | Command::BeginEpoch { .. }
        | Command::Audit(_)
        | Command::Ledger(_)
        | Command::SetDegraded(_)
        | Command::SetDrained { .. }
        | Command::SetArchiving(_)
        | Command::Archived(_)
        | Command::RecordOwnership { .. }
        | Command::Alert { .. } => Vec::new(),
    }
}
