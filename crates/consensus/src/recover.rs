//! Recovers a cluster that has permanently lost its majority, as a new single-node cluster.
//!
//! Runs offline, on the directories of stopped nodes. For each shard, it uses the replica whose log ends last, by
//! term and index: that one has every committed entry that any survivor still has (Raft's rule for elections, with
//! the survivors as the electorate). Its whole log is applied, including entries that are not known to be
//! committed. The new cluster has a new id, so that it rejects any node of the old one that comes back, and the
//! old directories are quarantined.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::stream;
use ids::{NodeId, Position, SessionId, ShardId};
use keyring::Masters;
use machine::{Command, Read as _, ScheduleUpdate, SlotAction};
use openraft::{
    EntryPayload,
    storage::{RaftLogStorage as _, RaftStateMachine as _},
};
use storage::{Directory, Identity, LogDb, LogOptions, StateDb, StateOptions};

use crate::{
    Member,
    backup::{self, Relation, create_cluster},
    encryption::load_ring,
    new_node_id,
    raft::{LogId, LogStore, StateMachine, copy_shard, records},
};

/// Options for the survivors' databases, which are read and written once.
const STATE: StateOptions = StateOptions { block_cache_bytes: 64 << 20, cached_rows: 4_096 };
const LOG: LogOptions = LogOptions { tail_bytes: 1 << 20, queue_len: 64, batch_bytes: 8 << 20, sync: true };
/// Maximum bytes of log entries applied at once.
const READ_BYTES: usize = 8 << 20;
/// Maximum number of sessions that the report names per shard.
const SESSIONS_MAX: usize = 10_000;

/// Why nothing was recovered. The survivors' data is unchanged, unless only its quarantine has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A directory or its databases failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// An I/O operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The new cluster could not be created.
    #[error(transparent)]
    Create(#[from] backup::Error),
    /// A directory is not the data directory of a node.
    #[error("{} is not the data directory of a node", .0.display())]
    NotANode(PathBuf),
    /// The directories belong to different clusters.
    #[error(
        "{} belongs to cluster {found:032x}, but {} to {expected:032x}: recover one at a time",
        .path.display(),
        .first.display()
    )]
    OtherCluster {
        /// The directory that does not match.
        path: PathBuf,
        /// Its cluster.
        found: u128,
        /// The first directory.
        first: PathBuf,
        /// Its cluster.
        expected: u128,
    },
    /// A directory that this would create already exists, possibly left by an earlier attempt.
    #[error("{} already exists, possibly left by an earlier attempt: check it, and remove it", .0.display())]
    AlreadyExists(PathBuf),
}

/// The result for a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The shard.
    pub shard: ShardId,
    /// The directory whose replica was used.
    pub from: PathBuf,
    /// How much of the shard the survivors had.
    pub coverage: Coverage,
    /// The position of its last entry.
    pub position: Position,
    /// The index of the last entry of its log.
    pub last: u64,
    /// The highest index that any survivor knew to be committed. Later entries may or may not have been
    /// acknowledged; they count now.
    pub committed: u64,
    /// The index of the last entry that each other survivor holds, by directory.
    pub others: Vec<(PathBuf, u64)>,
    /// Sessions affected by entries after `committed`, up to 10,000.
    pub undecided: BTreeSet<SessionId>,
}

impl Recovered {
    /// What an operator has to know if no survivor had all of the shard.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let shard = self.shard;
        match self.coverage {
            Coverage::Voter => None,
            Coverage::Partial => Some(format!(
                "no survivor had finished receiving shard {shard}, so any of its data may be missing or outdated; a \
                 backup may have more"
            )),
            Coverage::Missing => Some(format!(
                "no survivor had received shard {shard}, so it is empty now and all its data is lost; a backup may \
                 have it"
            )),
        }
    }
}

/// How much of a shard the survivors had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// One of them was a voter, so at most the latest entries are lost.
    Voter,
    /// They were still receiving it.
    Partial,
    /// They had nothing of it.
    Missing,
}

/// The result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The id of the old cluster.
    pub old: u128,
    /// The identity of the new cluster and its node.
    pub new: Identity,
    /// Every shard.
    pub shards: Vec<Recovered>,
    /// Where the old directories are now. No node opens them again.
    pub quarantined: Vec<PathBuf>,
}

/// A survivor's directory.
struct Survivor {
    path: PathBuf,
    directory: Directory,
    log: LogDb,
    /// A copy. Logs are applied to it, including entries that may never have been committed: if the recovery fails, the
    /// old cluster can still be started with its own data.
    state: Arc<StateDb>,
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
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

/// How far a replica's log reaches, and how much of it is known to be committed.
#[derive(Debug, Clone, Copy)]
struct LogExtent {
    last: Option<LogId>,
    committed: Option<LogId>,
}

impl Survivor {
    async fn open(path: &Path, masters: &Masters) -> Result<Self, Error> {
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

    async fn extent(&self, shard: ShardId) -> Result<LogExtent, Error> {
        let mut log = LogStore::new(self.log.shard(shard)?);
        let last = log.get_log_state().await?.last_log_id;
        let applied = self.state.applied(shard)?.map(|bytes| records::open_applied(&bytes)).transpose()?;
        let applied = applied.and_then(|(id, _)| id);
        let committed = log.read_committed().await?;
        Ok(LogExtent { last: last.max(applied), committed: committed.max(applied) })
    }

    /// Applies a shard's whole log. Returns the sessions affected by entries after `committed`.
    async fn apply(&self, shard: ShardId, committed: u64) -> Result<BTreeSet<SessionId>, Error> {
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

/// Creates a new single-node cluster from what the survivors hold. `path` is the directory of one of them, and
/// becomes that of the new node. The old directory is kept next to it, with `.lost` appended to its name.
/// `masters` unwrap the keys of encrypted survivors. The new node is encrypted if that of `path` was.
///
/// # Errors
///
/// A node is running, the directories belong to different clusters, or an I/O operation fails.
pub async fn recover(
    path: &Path,
    others: &[PathBuf],
    member: Member,
    masters: &Masters,
) -> Result<Report, Error> {
    let (fresh, lost) = (with_suffix(path, ".recovering"), with_suffix(path, ".lost"));
    if let Some(existing) = [&fresh, &lost].into_iter().find(|path| path.exists()) {
        return Err(Error::AlreadyExists(existing.clone()));
    }
    let mut survivors = vec![Survivor::open(path, masters).await?];
    for other in others {
        survivors.push(Survivor::open(other, masters).await?);
    }
    let first = survivors[0].directory.identity().clone();
    for survivor in &survivors {
        let found = survivor.directory.identity().cluster;
        if found != first.cluster {
            let (path, first_path) = (survivor.path.clone(), path.to_owned());
            return Err(Error::OtherCluster { path, found, first: first_path, expected: first.cluster });
        }
    }
    let mut shards = Vec::new();
    for shard in (0..first.shards).map(ShardId) {
        shards.push(recover_shard(&survivors, shard).await?);
    }
    let new = Identity {
        cluster: rand::random(),
        node: new_node_id(),
        region: first.region,
        shards: first.shards,
        joined: false,
    };
    let state = Arc::clone(&survivors[0].state);
    let fill = async |to: &Path| -> Result<(), Error> {
        // A checkpoint creates its directory itself.
        std::fs::remove_dir(to)?;
        state.checkpoint(to)?;
        Ok(())
    };
    create_cluster(&fresh, (new.clone(), Relation::Survivor), member, masters, fill).await?;
    drop(state);
    let reason = format!("its cluster was recovered as cluster {:032x}", new.cluster);
    let paths: Vec<PathBuf> = survivors.iter().map(|survivor| survivor.path.clone()).collect();
    drop(survivors);
    std::fs::rename(path, &lost)?;
    if let Err(error) = std::fs::rename(&fresh, path) {
        std::fs::rename(&lost, path)?;
        return Err(error.into());
    }
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        std::fs::File::open(parent)?.sync_all()?;
    }
    // Last: until the new cluster is in place, the old one may still be needed.
    let quarantined: Vec<PathBuf> = std::iter::once(lost).chain(paths.into_iter().skip(1)).collect();
    for path in &quarantined {
        Directory::quarantine(path, &reason)?;
    }
    Ok(Report { old: first.cluster, new, shards, quarantined })
}

/// Applies the log of a shard's best replica, and copies the result into the first survivor's state.
async fn recover_shard(survivors: &[Survivor], shard: ShardId) -> Result<Recovered, Error> {
    let mut extents = Vec::new();
    for survivor in survivors {
        extents.push(survivor.extent(shard).await?);
    }
    // On a tie, use the first survivor, which needs no copy.
    let best = (0..extents.len()).rev().max_by_key(|candidate| extents[*candidate].last).unwrap_or(0);
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
    // An entry is committed if any survivor knows that it is.
    let committed = extents.iter().map(|extent| index(extent.committed)).max().unwrap_or(0);
    let undecided = survivors[best].apply(shard, committed).await?;
    if best != 0 {
        let (from, to) = (Arc::clone(&survivors[best].state), Arc::clone(&survivors[0].state));
        let copy = move || copy_shard(&from, shard, &to, shard).and_then(|mut import| import.install());
        tokio::task::spawn_blocking(copy).await.map_err(io::Error::other)??;
    }
    let coverage = coverage(survivors, shard)?;
    let others = survivors.iter().zip(&extents).enumerate().filter(|(position, _)| *position != best);
    Ok(Recovered {
        shard,
        from: survivors[best].path.clone(),
        coverage,
        position: survivors[0].state.latest(shard).shard().position,
        last: index(extents[best].last),
        committed,
        others: others.map(|(_, (survivor, extent))| (survivor.path.clone(), index(extent.last))).collect(),
        undecided,
    })
}

/// How much of a shard the survivors had, once the best replica is in the state of the first.
fn coverage(survivors: &[Survivor], shard: ShardId) -> Result<Coverage, Error> {
    let applied =
        survivors[0].state.applied(shard)?.map(|bytes| records::open_applied(&bytes)).transpose()?;
    let Some((Some(_), stored)) = applied else { return Ok(Coverage::Missing) };
    for survivor in survivors {
        let node = survivor.directory.identity().node;
        let is_voter = stored.membership().voter_ids().any(|voter| voter == node.0);
        if is_voter && survivor.directory.repair_reason(shard)?.is_none() {
            return Ok(Coverage::Voter);
        }
    }
    Ok(Coverage::Partial)
}
