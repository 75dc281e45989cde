//! What a client has of a stream. The id of every item spells it out, so that any node can go on from there.

use std::{collections::BTreeMap, fmt};

use ids::{Digest, Dispatch, Seq, StepId};
use proto::peer::StreamPosition;
use workers::LIVE_STEPS_MAX;

/// Number of hexadecimal digits that are kept of an event's hash.
const HASH_DIGITS: usize = 8;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The first event that the client has not seen the effect of.
    pub(super) next: Seq,
    /// The start of the hash of the event before it. After a takeover, another event may have that number.
    pub(super) hash: String,
    /// If the client has only the first entries of that event: how many. Otherwise 0.
    pub(super) taken: usize,
    /// The event of the oldest approval that is open before the [unfinished](Self::unfinished) event.
    pub(super) oldest_approval: Option<Seq>,
    /// Those of which the client has text that is not committed.
    pub(super) shown: BTreeMap<Source, Shown>,
    /// Whether the client has the item `ended`.
    pub(super) is_ended: bool,
}

/// What writes a text: a step, or a call of a model that a task makes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) step: StepId,
    /// 0 for the step itself.
    pub(super) call: u64,
}

impl From<StepId> for Source {
    fn from(step: StepId) -> Self {
        Self { step, call: 0 }
    }
}

/// A place in the log: behind an event, or behind one of its entries.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) seq: Seq,
    pub(super) digest: Digest,
    /// As in [`Cursor`].
    pub(super) taken: usize,
    /// As in [`Cursor`].
    pub(super) oldest_approval: Option<Seq>,
}

/// What a client has of one dispatch of a source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Shown {
    pub(super) dispatch: Dispatch,
    /// The leader's run that it is from; 0 if it is from the log.
    pub(super) run: u32,
    /// Length of the answer so far.
    pub(super) text: u64,
    /// Tells whether the committed answer begins with that.
    pub(super) checksum: u64,
    /// Offset in the reasoning or output.
    pub(super) side: u64,
}

impl Shown {
    pub(super) fn position(&self, Source { step, call }: Source) -> StreamPosition {
        let Self { dispatch, run, text, side, .. } = *self;
        StreamPosition { step: step.to_string(), dispatch: dispatch.0, run, text, side, call }
    }

    pub(super) fn add_text(&mut self, text: &str) {
        self.text = self.text.saturating_add(text.len() as u64);
        self.checksum = checksum(self.checksum, text);
    }

    /// The rest of an answer; `None` if the client has something else than its beginning.
    pub(super) fn rest<'a>(&self, answer: &'a str) -> Option<&'a str> {
        let (beginning, rest) = answer.split_at_checked(usize::try_from(self.text).ok()?)?;
        (checksum(0, beginning) == self.checksum).then_some(rest)
    }
}

/// The rounds of FNV-1a, whose whole state fits into an id.
fn checksum(before: u64, text: &str) -> u64 {
    text.bytes().fold(before, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

impl Cursor {
    /// The first event of which the client lacks anything.
    pub(super) fn unfinished(&self) -> Seq {
        Seq(self.next.0.saturating_sub((self.taken > 0).into()))
    }

    /// Moves on to a mark.
    pub(super) fn pass(&mut self, Mark { seq, digest, taken, oldest_approval }: Mark) {
        (self.taken, self.oldest_approval) = (taken, oldest_approval);
        self.next = Seq(seq.0 + 1);
        self.hash = digest.to_string();
        self.hash.truncate(HASH_DIGITS);
    }

    /// Reads the id of an item.
    pub(super) fn parse(id: &str) -> Option<Self> {
        let (id, is_ended) = id.strip_suffix("_end").map_or((id, false), |id| (id, true));
        let mut parts = id.split('_');
        let (next, hash) = parts.next()?.split_once('-')?;
        let (hash, taken) = hash.split_once('-').unwrap_or((hash, "0"));
        let (taken, oldest_approval) = match taken.split_once('-') {
            Some((taken, oldest)) => (taken, Some(Seq(oldest.parse().ok()?))),
            None => (taken, None),
        };
        let taken = taken.parse().ok()?;
        let (next, hash) = (Seq(next.parse().ok()?), hash.to_owned());
        let digits = if next == Seq(0) { 0 } else { HASH_DIGITS };
        if hash.len() != digits || !hash.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let shown: BTreeMap<Source, Shown> = parts.map(parse_step).collect::<Option<_>>()?;
        // Beside the live steps, there may be one that is being committed.
        let is_valid = shown.len() <= LIVE_STEPS_MAX + 1;
        let cursor = Self { next, hash, taken, oldest_approval, shown, is_ended };
        (is_valid && oldest_approval.is_none_or(|oldest| oldest < cursor.unfinished())).then_some(cursor)
    }
}

fn parse_step(text: &str) -> Option<(Source, Shown)> {
    let mut fields: Vec<&str> = text.split('-').collect();
    let call = if fields.len() == 7 { u64::from_str_radix(fields.pop()?, 16).ok()? } else { 0 };
    let [step, dispatch, run, text, checksum, side]: [&str; 6] = fields.try_into().ok()?;
    let shown = Shown {
        dispatch: Dispatch(dispatch.parse().ok()?),
        run: u32::from_str_radix(run, 16).ok()?,
        text: text.parse().ok()?,
        checksum: u64::from_str_radix(checksum, 16).ok()?,
        side: side.parse().ok()?,
    };
    Some((Source { step: step.parse().ok()?, call }, shown))
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.next, self.hash)?;
        if self.taken > 0 || self.oldest_approval.is_some() {
            write!(f, "-{}", self.taken)?;
        }
        if let Some(oldest) = self.oldest_approval {
            write!(f, "-{oldest}")?;
        }
        for (Source { step, call }, Shown { dispatch, run, text, checksum, side }) in &self.shown {
            write!(f, "_{step}-{dispatch}-{run:x}-{text}-{checksum:x}-{side}")?;
            if *call > 0 {
                write!(f, "-{call:x}")?;
            }
        }
        f.write_str(if self.is_ended { "_end" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_the_whole_cursor() {
        let mut cursor = Cursor::default();
        assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor.clone()));
        for (taken, oldest_approval) in [(2, None), (0, Some(Seq(4))), (2, Some(Seq(3)))] {
            cursor.pass(Mark { seq: Seq(4), digest: Digest::default(), taken, oldest_approval });
            assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor.clone()));
        }
        cursor.shown.entry(Source::default()).or_default().add_text("né");
        cursor.shown.entry(Source { call: 0xab, ..Source::default() }).or_default().add_text("x");
        cursor.is_ended = true;
        assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        for id in ["", "5", "5-", "5-0000000g", "5-00000000-0-5", "0-_0.0-1", "0-_0.0-1-0-0-0-x"] {
            assert_eq!(Cursor::parse(id), None, "{id}");
        }
    }
}
