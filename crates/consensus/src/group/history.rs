//! A shard's history, for the copy of the shard in another cluster.
//!
//! The cluster that owns a shard reads its accepted entries from the log ([`History`]). The standby proposes them to
//! its own replicas as they are ([`Group::mirror`]). Positions and the chained hash make sure that both have the same
//! ones.

use std::{cmp::Ordering, io, sync::Arc};

use bytes::Bytes;
use ids::{Epoch, Position, Timestamp};
use machine::{Command, Lineage, Read as _, ShardRow, Succession};
use openraft::EntryPayload;
use proto::peer::SnapshotPart;
use record::{Entry, chain};
use storage::RowDigest;
use tokio::sync::mpsc;

use crate::{
    Group, ProposeError,
    group::batcher::Proposed,
    node::stop::Stop,
    raft::{PARTS_LEN, export, is_routine, records},
};

/// Number of log entries read at a time to find a place in the history.
const SEARCH_LEN: u64 = 256;
/// Maximum bytes of entries returned at a time.
const PART_BYTES: usize = 1 << 20;

/// Why a history cannot be continued for a copy.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The entries after the copy's last one are gone.
    #[error("the log no longer has the entries after position {0}")]
    Purged(Position),
    /// The copy has entries that the shard does not have.
    #[error(
        "the copy has a different history, of which position {0} is the last; it may contain what was acknowledged \
         there before the shard changed its owner"
    )]
    Diverged(Position),
    /// This node lags behind the copy. Another one may not.
    #[error("this node has not applied position {0} yet")]
    Behind(Position),
    /// This replica has stopped, or the log cannot be read.
    #[error("the log cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// Reads the entries of a shard that follow a given one.
#[derive(Debug)]
pub struct History {
    group: Group,
    /// The last entry returned.
    lineage: Lineage,
    /// Index of the next log entry to read.
    next: u64,
}

/// Reads the entries of a shard backwards.
#[derive(Debug)]
pub struct Backwards {
    group: Group,
    /// Position and chained hash of the next entry to return.
    next: (Position, u128),
    /// Index after that of the next log entry to read.
    end: u64,
}

/// A log entry with commands.
struct Read {
    index: u64,
    body: Bytes,
    entry: Entry,
}

/// An entry of the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Past {
    /// Where the history ended before it. Its `begin` is unknown.
    pub before: Lineage,
    /// Shard time of the entry.
    pub now: Timestamp,
    /// Whether anything of a user's would be lost with it. Ticks, alerts and a change of the owner are not.
    pub has_changes: bool,
    /// Its index in this node's log; 0 if it comes from another node.
    pub(super) index: u64,
}

/// How far a shard has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// Where its history ends.
    pub lineage: Lineage,
    /// Shard time of its last entry.
    pub now: Timestamp,
    /// Id of the cluster that owns it; 0 if no other one could.
    pub owner: u128,
    /// Feature level in effect.
    pub machine_version: u32,
    /// Position and digest of the latest comparison of its replicas.
    pub compared: Option<(Position, RowDigest)>,
}

impl Standing {
    /// Whether the shard names its owner. A new or restored one does not, until it gets a standby.
    #[must_use]
    pub fn names_owner(&self) -> bool {
        self.owner != 0
    }
}

impl Group {
    /// How far the shard has got on this node.
    #[must_use]
    pub fn standing(&self) -> Standing {
        let row = self.latest().shard();
        let compared = self.replica().machine.last_digest().map(|of| (of.position, of.digest));
        let ShardRow { now, owner, machine_version, .. } = row;
        Standing { lineage: row.lineage(), now, owner, machine_version, compared }
    }

    /// The digest of the rows before an entry, if it is one of the latest whose digest was requested.
    #[must_use]
    pub fn digest_at(&self, position: Position) -> Option<RowDigest> {
        self.replica().machine.digest_at(position)
    }

    /// About the mean size of the entries after a position. `None` if this process has applied no entry yet.
    #[must_use]
    pub fn mean_entry_bytes(&self, after: Position) -> Option<u64> {
        self.replica().machine.mean_entry_bytes(after)
    }

    /// The history after a copy's last entry. Reads the log, so it may block.
    ///
    /// # Errors
    ///
    /// The history does not continue that of the copy, or the entries are gone.
    pub fn history(&self, after: Lineage) -> Result<History, HistoryError> {
        // Read before the row: whatever is applied in between is read again, and skipped.
        let applied = self.replica().machine.applied().id.map_or(0, |id| id.index());
        let here = self.latest().shard().lineage();
        if here.excludes(&after) {
            return Err(HistoryError::Diverged(after.position));
        }
        let next = match after.position.cmp(&here.position) {
            Ordering::Less => self.find_next(&after)?,
            Ordering::Equal => applied + 1,
            Ordering::Greater => return Err(HistoryError::Behind(after.position)),
        };
        Ok(History { group: self.clone(), lineage: after, next })
    }

    /// Reads the shard's history on this node, from its end.
    ///
    /// # Errors
    ///
    /// The state cannot be read.
    pub fn backwards(&self) -> Result<Backwards, HistoryError> {
        // The row first: whatever is applied in between is read as well, and skipped.
        let Lineage { position, chain, .. } = self.latest().shard().lineage();
        let end = self.replica().machine.next_visible()?;
        Ok(Backwards { group: self.clone(), next: (position, chain), end })
    }

    /// The index of the entry that continues a lineage. Searches backwards, because copies are seldom far behind.
    fn find_next(&self, after: &Lineage) -> Result<u64, HistoryError> {
        let mut past = self.backwards()?;
        loop {
            let older = past.older()?;
            match older.iter().find(|entry| entry.before.position == after.position) {
                Some(entry) if entry.before.chain == after.chain => return Ok(entry.index),
                Some(_) => return Err(HistoryError::Diverged(after.position)),
                None if older.is_empty() => return Err(HistoryError::Purged(after.position)),
                None => {}
            }
        }
    }

    /// The entries of commands in a range of the log. `None` if the log has no entries there.
    fn read(&self, range: std::ops::Range<u64>) -> Result<Option<Vec<Read>>, io::Error> {
        let sealed = self.replica().log.read(range, usize::MAX).map_err(io::Error::from)?;
        if sealed.is_empty() {
            return Ok(None);
        }
        let mut read = Vec::new();
        for sealed in sealed {
            let entry = records::open_entry(&sealed)?;
            let EntryPayload::Normal(body) = entry.payload else { continue };
            let decoded = Entry::decode(body.bytes.clone()).map_err(records::invalid)?;
            read.push(Read { index: entry.log_id.index(), body: body.bytes, entry: decoded });
        }
        Ok(Some(read))
    }

    /// Proposes an entry of the shard's owner, as it is. Entries are applied in the order of the calls. The future
    /// returns once the entry is applied here.
    ///
    /// # Errors
    ///
    /// This node does not lead the shard, or its queue is full.
    pub fn mirror(
        &self,
        body: Bytes,
    ) -> Result<impl Future<Output = Result<(), ProposeError>> + use<>, ProposeError> {
        let stopped = self.stopped.borrow().clone();
        if let Some(Stop { reason, .. }) = stopped.filter(Stop::is_total) {
            return Err(ProposeError::WritesStopped { reason });
        }
        let outcome = self.enqueue(Proposed::Entry(body))?;
        Ok(async { outcome.await.unwrap_or(Err(ProposeError::Unknown)).map(drop) })
    }

    /// The shard's current rows, in parts.
    #[must_use]
    pub fn export(&self) -> mpsc::Receiver<SnapshotPart> {
        let (parts, receiver) = mpsc::channel(PARTS_LEN);
        let (state, shard) = (Arc::clone(&self.state), self.shard);
        tokio::task::spawn_blocking(move || export(&state, shard, None, &parts));
        receiver
    }

    /// Makes a cluster the owner of the shard. If this cluster owned it, this is the last entry that it adds. The epoch
    /// has the given number, which must be new; 0 stands for the next one.
    ///
    /// # Errors
    ///
    /// See [`Group::propose`].
    pub async fn begin_epoch(
        &self,
        owner: u128,
        epoch: Epoch,
        succession: &Succession,
    ) -> Result<(), ProposeError> {
        self.propose(self.epoch_command(owner, epoch, succession)).await.map(drop)
    }

    /// Like [`Group::begin_epoch`], but only if this node leads the shard.
    ///
    /// # Errors
    ///
    /// See [`Group::propose`].
    pub async fn begin_epoch_here(
        &self,
        owner: u128,
        epoch: Epoch,
        succession: &Succession,
    ) -> Result<(), ProposeError> {
        self.propose_here(self.epoch_command(owner, epoch, succession)).await.map(drop)
    }

    fn epoch_command(&self, owner: u128, epoch: Epoch, succession: &Succession) -> Command {
        let succession = self.latest().shard().has_level_4().then(|| Box::new(succession.clone()));
        Command::BeginEpoch { owner, epoch, succession }
    }
}

impl Backwards {
    /// The next older entries, newest first; none if the log has no more. Reads the log, so it may block.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn older(&mut self) -> Result<Vec<Past>, HistoryError> {
        let mut past = Vec::new();
        while past.is_empty() && self.end > 0 {
            let start = self.end.saturating_sub(SEARCH_LEN);
            let Some(entries) = self.group.read(start..self.end)? else { break };
            self.end = start;
            for Read { index, body, entry } in entries.iter().rev() {
                let link = entry.link();
                // Every replica has refused the others.
                if (link.position, chain(link.before, body)) != self.next {
                    continue;
                }
                let position = Position(link.position.0 - 1);
                let epoch = Epoch(link.epoch.0 - u64::from(link.begins));
                let before = Lineage { position, epoch, begin: Position(0), chain: link.before };
                let is_change =
                    |command: &Command| !is_routine(command) && !matches!(command, Command::Alert { .. });
                let has_changes = !link.begins && entry.commands.iter().any(is_change);
                past.push(Past { before, now: entry.now, has_changes, index: *index });
                self.next = (position, link.before);
            }
        }
        Ok(past)
    }
}

impl History {
    /// Waits for further entries, and returns their bodies. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    ///
    /// The entries are gone, or this replica has stopped.
    pub async fn next(&mut self) -> Result<Vec<Bytes>, HistoryError> {
        loop {
            if !self.group.wait_until_applied(self.next).await {
                return Err(io::Error::other("this replica has stopped").into());
            }
            let bodies = tokio::task::block_in_place(|| self.read())?;
            if !bodies.is_empty() {
                return Ok(bodies);
            }
        }
    }

    fn read(&mut self) -> Result<Vec<Bytes>, HistoryError> {
        let applied = self.group.replica().machine.applied().id.map_or(0, |id| id.index());
        let sealed =
            self.group.replica().log.read(self.next..applied + 1, PART_BYTES).map_err(io::Error::from)?;
        if sealed.is_empty() && self.next <= applied {
            // A snapshot has replaced the log.
            return Err(HistoryError::Purged(self.lineage.position));
        }
        let mut bodies = Vec::new();
        for sealed in sealed {
            let entry = records::open_entry(&sealed)?;
            if entry.log_id.index() != self.next {
                return Err(HistoryError::Purged(self.lineage.position));
            }
            self.next += 1;
            let EntryPayload::Normal(body) = entry.payload else { continue };
            let decoded = Entry::decode(body.bytes.clone()).map_err(records::invalid)?;
            let link = decoded.link();
            // Every replica has refused the others.
            if self.lineage.check(&link).is_ok() {
                self.lineage.push(&link, chain(link.before, &body.bytes));
                bodies.push(body.bytes);
            }
        }
        Ok(bodies)
    }
}
