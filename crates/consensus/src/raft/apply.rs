//! Decoding and applying single entries.

use std::io;

use ::machine::{
    Command, Effect, Input, Key, MACHINE_VERSION_FIRST, Outcome, Read as _, Refusal, Row, ShardRow,
    Tables as _,
};
use bytes::Bytes;
use ids::Position;
use openraft::{
    EntryPayload,
    storage::{ApplyResponder, EntryResponder},
};

use super::{Entry, LogId, Reply, Types, records};
use crate::{Observer, node::observer::ObservedBatch};

/// A decoded entry.
pub(super) struct Decoded {
    pub(super) log_id: LogId,
    pub(super) payload: Payload,
    pub(super) responder: Option<ApplyResponder<Types>>,
}

pub(super) enum Payload {
    Blank,
    /// An entry, and its encoded body.
    Normal(record::Entry, Bytes),
    Membership(openraft::Membership<u64, super::Member>),
}

impl Decoded {
    pub(super) fn from((Entry { log_id, payload }, responder): EntryResponder<Types>) -> io::Result<Self> {
        let payload = match payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(body) => {
                let entry = record::Entry::decode(body.bytes.clone()).map_err(records::invalid)?;
                Payload::Normal(entry, body.bytes)
            }
            EntryPayload::Membership(membership) => Payload::Membership(membership),
        };
        Ok(Self { log_id, payload, responder })
    }

    /// Number of commands in the entry.
    pub(super) fn commands(&self) -> usize {
        if let Payload::Normal(entry, _) = &self.payload { entry.commands.len() } else { 0 }
    }

    /// The entry, if it requests a digest of the rows before it.
    pub(super) fn digest_check(&self) -> Option<&record::Entry> {
        let Payload::Normal(entry, _) = &self.payload else { return None };
        let is_check = |command: &Command| matches!(command, Command::CheckDigest { .. });
        entry.commands.iter().any(is_check).then_some(entry)
    }
}

/// Applies the commands of an entry, or refuses all of them if the entry does not follow the last one.
pub(super) fn apply_entry(
    batch: &mut storage::Batch<'_>,
    (observer, is_new): (&dyn Observer, bool),
    (entry, body): (record::Entry, &[u8]),
    emit: &mut impl FnMut(Effect),
) -> Reply {
    let row = batch.shard();
    let chain = || record::chain(entry.before, body);
    let Some(row) = row.advanced(&entry.link(), entry.now, chain) else {
        // Proposed by a leader whose preceding entries were lost, or after the end of its epoch. Every replica refuses
        // it.
        let expected = Position(row.position.0 + 1);
        let refusal = Refusal::WrongPosition { given: entry.position, expected };
        return Reply(entry.commands.iter().map(|_| Outcome::Refused(refusal.clone())).collect());
    };
    let now = row.now;
    let machine_version = row.machine_version.max(MACHINE_VERSION_FIRST);
    batch.put(Key::Shard, Row::Shard(Box::new(ShardRow { machine_version, ..row })));
    let outcomes = entry.commands.into_iter().map(|command| {
        let output =
            ::machine::apply(&mut ObservedBatch { batch, observer, is_new }, &Input { now, command });
        output.effects.into_iter().for_each(&mut *emit);
        output.outcome
    });
    Reply(outcomes.collect())
}
