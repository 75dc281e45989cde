//! Journal of the calls of models that a node has begun, and that no shard has recorded yet.
//!
//! Each call has a slot in one file. Writes are not synced, because they only have to survive a crash of the process.
//! After a power failure, a slot may be missing, torn or outdated: the first two are skipped, and a call counts once
//! however often it is reported.

use std::{
    fs::{File, OpenOptions},
    io::Read as _,
    os::unix::fs::FileExt as _,
    path::Path,
};

use bytes::{Buf as _, BufMut as _};
use ids::{Dispatch, Seq, ShardId};
use machine::Command;
use parking_lot::Mutex;

use crate::Error;

const JOURNAL_FILE: &str = "calls";
/// Divides the size of a page, so that a process cannot end in the middle of a write.
const SLOT_BYTES: usize = 1_024;
/// The length of what follows, and its checksum. A length of 0 marks a free slot.
const HEADER_BYTES: usize = 6;

/// A call as the journal keeps it.
#[derive(Debug, Clone, PartialEq)]
pub struct UnrecordedCall {
    /// The shard that is to record it.
    pub shard: ShardId,
    /// Counts it, once however often it is applied.
    pub command: Command,
    /// If the outcome of a step may have counted it: the dispatch of that, and an event that precedes it.
    pub outcome: Option<(Dispatch, Seq)>,
}

/// The place of one call. Unless it is given to [`CallJournal::clear`], the next start finds the call.
#[derive(Debug)]
pub struct CallSlot(u64);

/// The journal of a node.
#[derive(Debug)]
pub struct CallJournal {
    file: File,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    free: Vec<CallSlot>,
    /// Number of slots that have been used.
    count: u64,
}

impl CallJournal {
    /// Opens the journal, and returns the calls that earlier runs have left in it.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn open(directory: &Path) -> Result<(Self, Vec<(CallSlot, UnrecordedCall)>), Error> {
        let (path, mut bytes) = (directory.join(JOURNAL_FILE), Vec::new());
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let mut file = file.map_err(Error::io(&path))?;
        file.read_to_end(&mut bytes).map_err(Error::io(&path))?;
        let (mut slots, mut calls) = (Slots::default(), Vec::new());
        for content in bytes.chunks(SLOT_BYTES) {
            match decode(content) {
                Some(call) => calls.push((CallSlot(slots.count), call)),
                None => slots.free.push(CallSlot(slots.count)),
            }
            slots.count += 1;
        }
        Ok((Self { file, slots: Mutex::new(slots) }, calls))
    }

    /// A free slot.
    #[must_use]
    pub fn take_slot(&self) -> CallSlot {
        let mut slots = self.slots.lock();
        slots.free.pop().unwrap_or_else(|| {
            slots.count += 1;
            CallSlot(slots.count - 1)
        })
    }

    /// Sets the call of a slot. If that fails, the call still counts unless the node crashes.
    pub fn write(&self, slot: &CallSlot, call: &UnrecordedCall) {
        match encode(call) {
            Some(content) => self.write_bytes(slot, &content),
            None => tracing::warn!("cannot journal a call: the names of its provider and model are too long"),
        }
    }

    /// Frees a slot.
    pub fn clear(&self, slot: CallSlot) {
        self.write_bytes(&slot, &[0; HEADER_BYTES]);
        self.slots.lock().free.push(slot);
    }

    fn write_bytes(&self, slot: &CallSlot, content: &[u8]) {
        if let Err(error) = self.file.write_all_at(content, slot.0 * SLOT_BYTES as u64) {
            tracing::debug!(%error, "cannot write the journal of calls");
        }
    }
}

fn encode(call: &UnrecordedCall) -> Option<Vec<u8>> {
    let mut content = Vec::with_capacity(SLOT_BYTES);
    content.put_bytes(0, HEADER_BYTES);
    // Dispatches begin with 1.
    let (dispatch, since) = call.outcome.unwrap_or((Dispatch(0), Seq(0)));
    content.put_u16(call.shard.0);
    content.put_u32(dispatch.0);
    content.put_u64(since.0);
    content.put(record::encode_command(&call.command));
    let (mut header, body) = content.split_at_mut(HEADER_BYTES);
    header.put_u16(u16::try_from(body.len()).ok()?);
    header.put_u32(crc32c::crc32c(body));
    (content.len() <= SLOT_BYTES).then_some(content)
}

fn decode(mut content: &[u8]) -> Option<UnrecordedCall> {
    let (len, checksum) = (content.try_get_u16().ok()?, content.try_get_u32().ok()?);
    let mut body = content.get(..len.into()).filter(|body| crc32c::crc32c(body) == checksum)?;
    let shard = ShardId(body.try_get_u16().ok()?);
    let (dispatch, since) = (Dispatch(body.try_get_u32().ok()?), Seq(body.try_get_u64().ok()?));
    let command = record::decode_command(body).ok()?;
    Some(UnrecordedCall { shard, command, outcome: (dispatch.0 > 0).then_some((dispatch, since)) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use ids::{SessionId, StepId};
    use machine::Call;

    use super::*;

    fn call(model: &str, outcome: Option<(Dispatch, Seq)>) -> UnrecordedCall {
        let (session, calls) = (SessionId::default(), vec![Call { model: model.into(), ..Call::default() }]);
        let command = Command::CountStopped { session, step: StepId::default(), calls }.once(session, 7, 0);
        UnrecordedCall { shard: ShardId(3), command, outcome }
    }

    fn left(directory: &Path) -> Vec<UnrecordedCall> {
        CallJournal::open(directory).unwrap().1.into_iter().map(|(_, call)| call).collect()
    }

    #[test]
    fn a_call_stays_through_restarts_until_its_slot_is_cleared() {
        let directory = tempfile::tempdir().unwrap();
        let (journal, _) = CallJournal::open(directory.path()).unwrap();
        let [cleared, first, _unwritten, second] = [(); 4].map(|()| journal.take_slot());
        let calls = [call("a", None), call("b", Some((Dispatch(1), Seq(9)))), call("c", None)];
        journal.write(&cleared, &calls[2]);
        journal.write(&first, &call("a longer name, which is replaced", None));
        journal.write(&first, &calls[0]);
        journal.write(&second, &calls[1]);
        journal.clear(cleared);
        assert_eq!(left(directory.path()), calls[..2]);

        let (journal, mut found) = CallJournal::open(directory.path()).unwrap();
        journal.write(&journal.take_slot(), &calls[2]);
        journal.clear(found.remove(0).0);
        assert_eq!(left(directory.path()), [calls[2].clone(), calls[1].clone()]);
    }

    #[test]
    fn a_torn_or_oversized_call_is_skipped_and_spares_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let (journal, _) = CallJournal::open(directory.path()).unwrap();
        let [torn, oversized, whole] = [(); 3].map(|()| journal.take_slot());
        journal.write(&whole, &call("whole", None));
        journal.write(&oversized, &call(&"x".repeat(SLOT_BYTES), None));
        journal.write(&torn, &call("torn", None));
        journal.file.write_all_at(&[0xff], HEADER_BYTES as u64).unwrap();
        assert_eq!(left(directory.path()), [call("whole", None)]);
    }
}
