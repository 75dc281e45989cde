//! What one dispatch of a step has written.

use ids::Seq;
use proto::peer::{StreamPiece, StreamPosition};

use crate::TaskId;

/// Maximum bytes that are kept of an answer, and of the reasoning or output beside it.
pub(super) const TRACK_BYTES_MAX: usize = 1 << 20;

/// What a text is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextKind {
    /// The answer of a model.
    Answer,
    /// The reasoning of a model.
    Reasoning,
    /// The output of a worker.
    Output,
}

/// Takes from a text that goes on what may be shown, and leaves an end that may become a secret.
pub(super) type Redact = dyn Fn(&mut String) -> String + Send + Sync;

#[derive(Debug, Default)]
struct Track {
    /// Number of bytes that were dropped before `kept`.
    start: usize,
    kept: String,
    /// What follows `kept`, if it turns out not to be a secret.
    held: String,
    is_sealed: bool,
}

impl Track {
    /// Up to `len_max` bytes from an offset on, or from the first byte that is kept. Also returns where they begin.
    fn read(&self, offset: u64, len_max: usize) -> (u64, &str) {
        let offset = usize::try_from(offset).unwrap_or(usize::MAX).max(self.start);
        let rest = self.kept.get(offset - self.start..).unwrap_or_default();
        (offset as u64, &rest[..rest.floor_char_boundary(len_max)])
    }
}

#[derive(Debug)]
pub(super) struct Segment {
    /// The session had the events before this one when the work began.
    pub(super) since: Seq,
    run: u32,
    is_restarted: bool,
    is_output: bool,
    /// Keeps its beginning when it is full, because the log will have the rest.
    answer: Track,
    /// Reasoning or output. Keeps its end when it is full.
    side: Track,
}

impl Segment {
    pub(super) fn new(since: Seq) -> Self {
        let (run, answer, side) = (rand::random_range(1..=u32::MAX), Track::default(), Track::default());
        Self { since, run, is_restarted: false, is_output: false, answer, side }
    }

    /// For a call of a task's model. Its text never starts over, so it has the same run at every leader.
    pub(super) fn of_call(since: Seq) -> Self {
        Self { run: 1, ..Self::new(since) }
    }

    /// The memory that it takes, with its entries in the maps.
    pub(super) fn bytes(&self) -> usize {
        let bytes = |track: &Track| track.kept.capacity() + track.held.capacity();
        2 * size_of::<Self>() + bytes(&self.answer) + bytes(&self.side)
    }

    pub(super) fn restart(&mut self) {
        *self = Self { is_restarted: true, ..Self::new(self.since) };
    }

    /// Appends text. Without `has_room`, the segment does not grow. Returns the number of bytes that were dropped.
    pub(super) fn write(
        &mut self,
        kind: TextKind,
        text: &str,
        redact: Option<&Redact>,
        has_room: bool,
    ) -> usize {
        self.is_output = kind == TextKind::Output;
        let track = if kind == TextKind::Answer { &mut self.answer } else { &mut self.side };
        if track.is_sealed {
            return text.len();
        }
        track.held.push_str(text);
        let text = match redact {
            Some(redact) => redact(&mut track.held),
            None => std::mem::take(&mut track.held),
        };
        let fits = has_room && track.kept.len() + text.len() <= TRACK_BYTES_MAX;
        if !fits && kind == TextKind::Answer {
            track.is_sealed = true;
            return text.len();
        }
        track.kept.push_str(&text);
        if fits {
            return 0;
        }
        // Half of it goes at once, so that each byte is moved only once or twice.
        let left = if has_room { TRACK_BYTES_MAX / 2 } else { 0 };
        let dropped = track.kept.ceil_char_boundary(track.kept.len() - left);
        track.kept = track.kept.split_off(dropped);
        track.start += dropped;
        dropped
    }

    /// Frees the answer, which readers take from the log from now on. Returns whether anything is left to tell them.
    pub(super) fn close(&mut self) -> bool {
        self.answer = Track::default();
        self.is_restarted || !self.side.kept.is_empty() || !self.side.held.is_empty()
    }

    /// Releases the end of the reasoning or output, once the log says that the work is over.
    pub(super) fn finish(&mut self) {
        self.close();
        self.side.kept.push_str(&std::mem::take(&mut self.side.held));
        (self.answer.is_sealed, self.side.is_sealed) = (true, true);
    }

    /// What a reader lacks, with up to `len_max` bytes of each kind; `None` if there is nothing new.
    pub(super) fn read(
        &self,
        id: TaskId,
        position: Option<&StreamPosition>,
        len_max: usize,
    ) -> Option<StreamPiece> {
        let is_outdated = position.is_some_and(|position| position.run != 0 && position.run != self.run);
        let position = position.filter(|position| position.run == self.run);
        let (_, text) = self.answer.read(position.map_or(0, |position| position.text), len_max);
        let (side_offset, side) = self.side.read(position.map_or(0, |position| position.side), len_max);
        (is_outdated || !text.is_empty() || !side.is_empty()).then(|| StreamPiece {
            step: id.step.to_string(),
            dispatch: id.dispatch.0,
            run: self.run,
            text: text.to_owned(),
            side: side.to_owned(),
            is_output: self.is_output,
            side_offset,
            ..StreamPiece::default()
        })
    }
}
