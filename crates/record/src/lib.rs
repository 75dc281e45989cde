//! The only conversions between domain types and bytes: log entries, rows and Raft's own records, one file per group of
//! types.
//!
//! - **Invariant:** an entry's bytes are kept as received, never decoded and re-encoded.
//! - **Invariant:** stored bytes keep their meaning. `tests/it/testdata/` pins those of every row, command, event and
//!   outcome.
//! - **Not here:** storage, networking.

mod admission;
mod alert;
mod approval;
mod audit;
mod chunk;
mod command;
mod common;
mod conversation;
mod definition;
mod event;
mod history;
mod import;
mod key_budget;
mod ledger;
mod memory;
mod names;
mod outcome;
mod region_use;
mod review;
mod row;
mod schedule;
mod spend;
mod steps;
mod tenant;
mod tenure;
mod token;
mod tree;
mod versions;
mod waits;
mod world;

use bytes::Bytes;
use ids::{Epoch, Position, Timestamp};
use machine::{
    Command, Decision, History, Key, Link, MemoryUpdate, Outcome, Resolution, Row, SavedResult,
    ScheduleUpdate, SlotAction, StartSession,
};
use prost::Message as _;
use twox_hash::XxHash3_128;

use proto::envelope::{self, Error, Kind};
use proto::storage;

/// Raft's own records, as stored.
pub mod raft {
    pub use proto::storage::{
        Applied, Layout, LogId, Member, Membership, NodeIdentity, RaftEntry, StoredMembership, Vote,
        membership::Config, raft_entry::Payload,
    };
}
pub use self::import::{decode_history_head, decode_history_part, encode_history_head, encode_history_part};
pub use self::names::{decode_name, decode_name_kind, encode_name};
pub use proto::storage::Empty;

/// Body of a normal Raft entry: commands that are applied together, with the same time.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// Incarnation of the shard that it belongs to.
    pub incarnation: u64,
    /// Ownership epoch in which it was proposed.
    pub epoch: Epoch,
    /// Position in the shard.
    pub position: Position,
    /// Shard time.
    pub now: Timestamp,
    /// Highest feature level that the proposer supports.
    pub machine_version: u32,
    /// Commands, in order.
    pub commands: Vec<Command>,
    /// Chained hash of all entries before this one; 0 below feature level 3.
    pub before: u128,
}

/// The chained hash of all entries up to one, from the hash of those before it and its encoded body.
#[must_use]
pub fn chain(before: u128, body: &[u8]) -> u128 {
    // One-shot, because the streaming API has a high setup cost.
    let hash = XxHash3_128::oneshot(body);
    XxHash3_128::oneshot(&[before.to_le_bytes(), hash.to_le_bytes()].concat())
}

impl Entry {
    /// Encodes the entry. The checksum is in the envelope of the Raft entry around it.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let message = storage::Entry {
            incarnation: self.incarnation,
            epoch: self.epoch.0,
            position: self.position.0,
            now: self.now.0,
            machine_version: self.machine_version,
            commands: self.commands.iter().map(command::encode).collect(),
            before: common::optional_u128(self.before),
        };
        message.encode_to_vec().into()
    }

    /// How the entry continues the shard's history.
    #[must_use]
    pub fn link(&self) -> Link {
        let begins = matches!(self.commands[..], [Command::BeginEpoch { .. }]);
        Link { position: self.position, epoch: self.epoch, before: self.before, begins }
    }

    /// Decodes an entry.
    ///
    /// # Errors
    ///
    /// The bytes are not an entry, or contain a kind of command that this version does not know.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let message = storage::Entry::decode(bytes).map_err(|error| Error::Body(error.to_string()))?;
        // Commands are large, and collecting results would copy them whenever the vector grows.
        let mut commands = Vec::with_capacity(message.commands.len());
        for command in message.commands {
            commands.push(command::decode(command)?);
        }
        Ok(Self {
            incarnation: message.incarnation,
            epoch: Epoch(message.epoch),
            position: Position(message.position),
            now: Timestamp(message.now),
            machine_version: message.machine_version,
            commands,
            before: common::to_optional_u128(&message.before)?,
        })
    }
}

fn result_len(saved: &SavedResult) -> usize {
    let result =
        saved.result.as_ref().map_or_else(|failure| failure.code.len() + failure.message.len(), Bytes::len);
    saved.name.len() + result + saved.part.as_ref().map_or(0, |part| part.content_len() + 64) + 8
}

/// Approximate encoded size of a command: its values and texts, plus an allowance for the rest.
#[must_use]
pub fn command_len(command: &Command) -> usize {
    const BASE: usize = 128;
    let report = |report: &machine::Report| report.calls.len() * BASE + report.details_len();
    BASE + match command {
        // The graph is about as large as its source.
        Command::PutDefinition(definition) => definition.source.len() * 2 + definition.nodes.len() * BASE,
        Command::StartSession(start) => start_len(start),
        Command::Named { name, command } => name.tenant.len() + name.text.len() + command_len(command),
        Command::Names(update) => names::update_len(update),
        Command::World(update) => world::update_len(update),
        Command::ResolveStep(resolve) => {
            resolve.report.as_deref().map_or(0, report)
                + match &resolve.resolution {
                    Resolution::Completed(value)
                    | Resolution::Renewed(value)
                    | Resolution::Called { answer: value, .. } => value.len(),
                    Resolution::Items(items) => items.iter().map(|item| item.len() + 8).sum(),
                    Resolution::Failed { failure, .. } => failure.message.len(),
                    Resolution::Saved { results, .. } => results.iter().map(result_len).sum(),
                    Resolution::Suspended(wait) => wait.name.len(),
                    Resolution::Opened(opening) => {
                        let values: usize = resolve.resolution.values().map(Bytes::len).sum();
                        4 * BASE + opening.wait.title.len() + values
                    }
                    Resolution::Waiting { closed } => closed.iter().map(|name| name.len() + 3).sum(),
                    Resolution::Replied(reply) => {
                        reply.output.len() + reply.exchange.question.len() + reply.exchange.answer.len()
                    }
                    Resolution::Child(child) => BASE + child.input.len() + labels_len(&child.labels),
                    Resolution::Skipped
                    | Resolution::Entered
                    | Resolution::Chosen(_)
                    | Resolution::Again(_) => 0,
                }
        }
        Command::ImportSession { history, .. } => {
            let values = history.events.iter().map(|event| event.data.content_len());
            let items = history.items.values().flatten().map(Bytes::len);
            history.events.len() * BASE + values.chain(items).sum::<usize>()
        }
        Command::Import { stage, .. } => import::stage_len(stage, BASE),
        Command::Redispatch(steps) | Command::GiveBack(steps) | Command::Suspect { steps, .. } => {
            steps.len() * 32
        }
        Command::Archived(sessions) => sessions.len() * 36,
        Command::Unreferenced { definitions, .. } => definitions.len() * 34,
        Command::Audit(update) => audit::update_len(update),
        Command::PutChunk(chunk) => chunk.stored().len(),
        Command::Signal { payload, .. } => payload.len(),
        Command::Approve { approval, .. } => match &approval.decision {
            Decision::Edit(value) => value.len(),
            Decision::Approve | Decision::Reject { .. } => 0,
        },
        Command::Cancel { reason, .. } => reason.len(),
        Command::ClaimKey { tenant, key, .. } => tenant.len() + key.len(),
        Command::Versions(update) => versions::update_len(update),
        Command::Review { update, .. } => review::update_len(update),
        Command::CountStopped { calls, .. } => calls.len() * BASE,
        Command::Ledger(update) => ledger::update_len(update, BASE),
        Command::Once { command, .. } => command.as_deref().map_or(0, command_len),
        Command::Memory { update, .. } => memory_len(update, BASE),
        Command::RecordRegionUse(uses) => {
            uses.iter().map(|used| used.name.len() + 16 * used.regions.len()).sum()
        }
        Command::Schedule { update, .. } => match update {
            ScheduleUpdate::Set { schedule, .. } => {
                BASE + schedule.input.len() + labels_len(&schedule.labels)
            }
            ScheduleUpdate::Fire { action: SlotAction::Start(start), .. } => BASE + start_len(start),
            ScheduleUpdate::Fire { action: SlotAction::Fail(reason), .. } => reason.len(),
            ScheduleUpdate::Pause
            | ScheduleUpdate::Resume { .. }
            | ScheduleUpdate::Remove
            | ScheduleUpdate::Fire { action: SlotAction::Miss | SlotAction::Record(_), .. } => 0,
        },
        Command::ApplyWorkflow { .. }
        | Command::Retry { .. }
        | Command::Pause { .. }
        | Command::Resume(_)
        | Command::Correct { .. }
        | Command::Delete { .. }
        | Command::DeleteConversation { .. }
        | Command::FireTimers
        | Command::CheckDigest { .. }
        | Command::LimitQueue { .. }
        | Command::Token(_)
        | Command::LimitTenant { .. }
        | Command::ResumeTenant { .. }
        | Command::Tenant { .. }
        | Command::Tally
        | Command::ClearCache { .. }
        | Command::Finalize { .. }
        | Command::BeginEpoch { .. }
        | Command::SetDegraded(_)
        | Command::SetDrained { .. }
        | Command::SetArchiving(_)
        | Command::RecordOwnership { .. }
        | Command::Alert { .. } => 0,
    }
}

fn memory_len(update: &MemoryUpdate, base: usize) -> usize {
    match update {
        MemoryUpdate::Write { records, .. } => {
            records.iter().map(|of| base + of.key.len() + of.content.len() + of.metadata.len()).sum()
        }
        MemoryUpdate::Remove { keys, .. } => keys.iter().map(|key| key.len() + 2).sum(),
        MemoryUpdate::Embed { vectors, .. } => {
            vectors.iter().map(|of| of.key.len() + of.vector.len() + 16).sum()
        }
        MemoryUpdate::Copy { records } => records.iter().map(|(key, row)| base + row_len(key, row)).sum(),
        MemoryUpdate::Configure(_) | MemoryUpdate::Delete => 0,
    }
}

fn start_len(start: &StartSession) -> usize {
    start.input.len() + labels_len(&start.labels)
}

fn labels_len(labels: &[(String, String)]) -> usize {
    labels.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn row_len(key: &str, row: &machine::MemoryRow) -> usize {
    let vectors: usize = row.embeddings.iter().map(|of| of.model.len() + of.vector.len()).sum();
    key.len() + row.content.len() + row.metadata.len() + vectors
}

/// Encodes a command for sending to the leader of its shard.
#[must_use]
pub fn encode_command(command: &Command) -> Bytes {
    envelope::seal(Kind::Command, &command::encode(command))
}

/// Decodes the result of [`encode_command`].
///
/// # Errors
///
/// The bytes are not a command that this version knows.
pub fn decode_command(bytes: &[u8]) -> Result<Command, Error> {
    command::decode(envelope::unseal(Kind::Command, bytes)?)
}

/// Encodes an outcome for sending to the requester.
#[must_use]
pub fn encode_outcome(outcome: &Outcome) -> Bytes {
    envelope::seal(Kind::Outcome, &outcome::encode(outcome))
}

/// Decodes the result of [`encode_outcome`].
///
/// # Errors
///
/// The bytes are not an outcome that this version knows.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, Error> {
    outcome::decode(envelope::unseal(Kind::Outcome, bytes)?)
}

/// Encodes the history of a session for export.
#[must_use]
pub fn encode_history(history: &History) -> Bytes {
    envelope::seal(Kind::History, &history::encode(history))
}

/// Decodes the result of [`encode_history`].
///
/// # Errors
///
/// The bytes are not a history that this version knows, or its hash chain is broken.
pub fn decode_history(bytes: &[u8]) -> Result<History, Error> {
    history::decode(envelope::unseal(Kind::History, bytes)?)
}

/// Encodes a row for storage.
#[must_use]
pub fn encode_row(row: &Row) -> Bytes {
    let mut bytes = Vec::new();
    row::encode(row, &mut bytes);
    bytes.into()
}

/// Like [`encode_row`], at the end of a buffer.
pub fn append_row(out: &mut Vec<u8>, row: &Row) {
    row::encode(row, out);
}

/// Decodes the row stored under a key.
///
/// # Errors
///
/// The bytes are not a row of this key, or changed since they were written.
pub fn decode_row(key: &Key, bytes: &[u8]) -> Result<Row, Error> {
    row::decode(key, bytes)
}

fn missing(what: &str) -> Error {
    Error::Body(format!("{what} is missing or of an unknown kind"))
}
