//! What the models of one dispatch of a task are writing. Once an answer is saved, readers take it from the log.

use std::collections::{BTreeMap, VecDeque};

use ids::Seq;
use machine::{PartItem, limits};
use proto::{
    api::{AnswerPiece, SavedResult},
    peer::{StreamPiece, StreamPosition},
};

use super::{
    PIECE_BYTES_MAX,
    segment::{Redact, Segment, TextKind},
};
use crate::TaskId;

/// Maximum number of answers that are being written, and of ended ones that are remembered.
const ANSWERS_MAX: usize = 256;

/// The calls whose answers these results make final.
pub(crate) fn saved_calls(results: &[SavedResult]) -> impl Iterator<Item = u64> {
    let items = results.iter().filter_map(|result| result.part.as_ref()).flat_map(|part| &part.items);
    items.filter(|item| item.kind == PartItem::ANSWER && !item.hidden).map(|item| item.call)
}

#[derive(Debug, Default)]
pub(super) struct Answers {
    open: BTreeMap<u64, Answer>,
    /// The latest calls that have ended, and whether they have failed. A piece may arrive after the end of its call.
    ended: VecDeque<(u64, bool)>,
}

#[derive(Debug)]
struct Answer {
    agent: String,
    /// Bytes that have arrived, with their secrets.
    received: u64,
    segment: Segment,
}

impl Answers {
    /// The memory that they take.
    pub(super) fn bytes(&self) -> usize {
        let open: usize = self.open.values().map(|answer| answer.segment.bytes() + answer.agent.len()).sum();
        open + self.ended.capacity() * size_of::<(u64, bool)>()
    }

    /// Appends a piece if it follows the last one. Returns the number of bytes that were dropped.
    pub(super) fn write(
        &mut self,
        piece: &AnswerPiece,
        since: Seq,
        redact: Option<&Redact>,
        has_room: bool,
    ) -> usize {
        let AnswerPiece { call, agent, offset, text, discarded } = piece;
        if *call == 0 || self.ended.iter().any(|(ended, _)| ended == call) {
            return 0;
        }
        if *discarded {
            self.end(*call, true);
            return 0;
        }
        if *offset == 0 && has_room && self.open.len() < ANSWERS_MAX {
            let agent = agent[..agent.floor_char_boundary(limits::NAME_BYTES_MAX)].to_owned();
            self.open.entry(*call).or_insert_with(|| Answer {
                agent,
                received: 0,
                segment: Segment::of_call(since),
            });
        }
        let Some(answer) = self.open.get_mut(call).filter(|answer| answer.received == *offset) else {
            return text.len();
        };
        answer.received += text.len() as u64;
        answer.segment.write(TextKind::Answer, text, redact, has_room)
    }

    pub(super) fn end(&mut self, call: u64, is_discarded: bool) {
        self.open.remove(&call);
        if self.ended.len() == ANSWERS_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((call, is_discarded));
    }

    /// What is new for a reader that has some of an answer.
    pub(super) fn continued(&self, id: TaskId, position: &StreamPosition) -> Option<StreamPiece> {
        let call = position.call;
        if let Some(answer) = self.open.get(&call) {
            return answer.read(id, call, Some(position));
        }
        self.ended.contains(&(call, true)).then(|| StreamPiece {
            step: id.step.to_string(),
            dispatch: id.dispatch.0,
            call,
            is_discarded: true,
            ..StreamPiece::default()
        })
    }

    /// The beginnings of the answers that a reader with the events before `next` may have, and does not know.
    pub(super) fn begun(
        &self,
        id: TaskId,
        next: Seq,
        is_known: impl Fn(u64) -> bool,
    ) -> impl Iterator<Item = StreamPiece> {
        let new =
            self.open.iter().filter(move |(call, answer)| answer.segment.since <= next && !is_known(**call));
        new.filter_map(move |(call, answer)| answer.read(id, *call, None))
    }
}

impl Answer {
    fn read(&self, id: TaskId, call: u64, position: Option<&StreamPosition>) -> Option<StreamPiece> {
        let piece = self.segment.read(id, position, PIECE_BYTES_MAX)?;
        Some(StreamPiece { call, agent: self.agent.clone(), ..piece })
    }
}
