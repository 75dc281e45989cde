//! Turns the leader's pieces and the events of the log into items, so that a client never has a text twice.

use api::stream::StreamItem;
use ids::{Digest, Dispatch, Seq, StepId};
use proto::peer::StreamPiece;

use super::cursor::{Cursor, Shown};

/// Maximum size of the text of an item.
const DELTA_BYTES_MAX: usize = 64 << 10;

/// An event that ends a dispatch of an agent or a task.
#[derive(Debug)]
pub(super) struct Closing {
    pub(super) seq: Seq,
    pub(super) digest: Digest,
    pub(super) step: StepId,
    pub(super) path: String,
    /// `None` if the event does not say.
    pub(super) dispatch: Option<Dispatch>,
    pub(super) is_agent: bool,
    pub(super) end: End,
}

/// How a dispatch has ended.
#[derive(Debug)]
pub(super) enum End {
    /// The step is complete. An agent has its answer.
    Completed(Option<String>),
    /// An agent has written this text, and called tools.
    Turn(u16, String),
    /// A task waits or starts over, and goes on under another dispatch.
    Paused,
    /// Its work does not count, for this reason.
    Discarded(&'static str),
}

/// The items that a client has yet to get, and what it has after them.
#[derive(Debug, Default)]
pub(super) struct Transcript {
    pub(super) cursor: Cursor,
    pub(super) items: Vec<StreamItem>,
}

impl Transcript {
    /// Adds an item whose effect is in the cursor.
    pub(super) fn push(&mut self, item: StreamItem) {
        self.items.push(StreamItem { id: self.cursor.to_string(), ..item });
    }

    /// Discards what the client has of a step, if anything.
    pub(super) fn reset(&mut self, step: StepId, path: &str, reason: &'static str) {
        if self.cursor.shown.remove(&step).is_some() {
            self.push(StreamItem { reason: Some(reason.into()), ..StreamItem::new("reset", Some(path)) });
        }
    }

    /// Adds what the leader has sent for the cursor's position.
    pub(super) fn add_piece(&mut self, step: StepId, path: &str, piece: &StreamPiece) {
        let empty = Shown { dispatch: Dispatch(piece.dispatch), run: piece.run, ..Shown::default() };
        let is_other = |shown: &Shown| (shown.dispatch, shown.run) != (empty.dispatch, empty.run);
        if self.cursor.shown.get(&step).is_some_and(is_other) {
            self.reset(step, path, "restarted");
        }
        let (kind, mut offset) = (if piece.is_output { "output" } else { "reasoning" }, piece.side_offset);
        for part in parts(&piece.side) {
            let end = offset + part.len() as u64;
            self.cursor.shown.entry(step).or_insert(empty).side = end;
            self.push(delta(path, empty.dispatch, kind, offset, part));
            offset = end;
        }
        self.add_text(step, path, empty, &piece.text);
    }

    fn add_text(&mut self, step: StepId, path: &str, empty: Shown, text: &str) {
        for part in parts(text) {
            let shown = self.cursor.shown.entry(step).or_insert(empty);
            let offset = shown.text;
            shown.add_text(part);
            self.push(delta(path, empty.dispatch, "text", offset, part));
        }
    }

    /// Ends a dispatch. `rest` is the end of its reasoning or output.
    pub(super) fn close(&mut self, closing: &Closing, rest: Option<&StreamPiece>) {
        let Closing { seq, digest, step, dispatch, .. } = *closing;
        let (path, Some(dispatch)) = (closing.path.as_str(), dispatch) else { return };
        if self.cursor.shown.get(&step).is_some_and(|shown| shown.dispatch != dispatch) {
            self.reset(step, path, "restarted");
        }
        if let Some(rest) = rest {
            self.add_piece(step, path, rest);
        }
        let (answer, turn) = match &closing.end {
            End::Discarded(reason) => {
                self.cursor.pass(seq, digest);
                return self.reset(step, path, reason);
            }
            End::Completed(answer) => (answer.as_deref(), None),
            End::Turn(turn, text) => (Some(text.as_str()), Some(u32::from(*turn))),
            End::Paused => (None, None),
        };
        if let Some(answer) = answer {
            self.complete_answer(step, path, dispatch, answer);
        }
        self.cursor.pass(seq, digest);
        if self.cursor.shown.remove(&step).is_some() || closing.is_agent {
            let committed = StreamItem::new("committed", Some(path));
            self.push(StreamItem { dispatch: Some(dispatch.0), seq: Some(seq.0), turn, ..committed });
        }
    }

    /// Adds what it takes for the client's text to equal the committed answer.
    fn complete_answer(&mut self, step: StepId, path: &str, dispatch: Dispatch, answer: &str) {
        let empty = Shown { dispatch, ..Shown::default() };
        let shown = self.cursor.shown.get(&step).copied().unwrap_or(empty);
        let rest = shown.rest(answer);
        if rest.is_none() {
            self.cursor.shown.insert(step, Shown { text: 0, checksum: 0, ..shown });
            let reset = StreamItem::new("reset", Some(path));
            self.push(StreamItem { kind: Some("text".into()), reason: Some("revised".into()), ..reset });
        }
        self.add_text(step, path, empty, rest.unwrap_or(answer));
    }
}

fn delta(path: &str, dispatch: Dispatch, kind: &'static str, offset: u64, text: &str) -> StreamItem {
    StreamItem {
        dispatch: Some(dispatch.0),
        kind: Some(kind.into()),
        offset: Some(offset),
        text: Some(text.to_owned()),
        ..StreamItem::new("delta", Some(path))
    }
}

/// Splits a text into parts that fit into an item.
fn parts(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (part, rest) = text.split_at(text.floor_char_boundary(DELTA_BYTES_MAX));
        text = rest;
        (!part.is_empty()).then_some(part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn closing(end: End) -> Closing {
        let (seq, digest, step) = (Seq(2), Digest::default(), StepId::default());
        Closing { seq, digest, step, path: "a".into(), dispatch: Some(Dispatch(1)), is_agent: true, end }
    }

    /// The items for pieces of runs, and for the end of their dispatch.
    fn transcribed(pieces: &[(u32, &str)], end: End) -> Vec<StreamItem> {
        let mut transcript = Transcript::default();
        for &(run, text) in pieces {
            let piece = StreamPiece { dispatch: 1, run, text: text.to_owned(), ..StreamPiece::default() };
            transcript.add_piece(StepId::default(), "a", &piece);
        }
        transcript.close(&closing(end), None);
        assert!(transcript.cursor.shown.is_empty());
        transcript.items
    }

    fn outline(items: &[StreamItem]) -> Vec<&str> {
        items
            .iter()
            .map(|item| item.text.as_deref().or(item.reason.as_deref()).unwrap_or(&*item.r#type))
            .collect()
    }

    #[test]
    fn the_text_after_the_last_reset_is_the_committed_answer() {
        let answer = || End::Completed(Some("one two".into()));
        assert_eq!(outline(&transcribed(&[], answer())), ["one two", "committed"]);
        assert_eq!(outline(&transcribed(&[(7, "one")], answer())), ["one", " two", "committed"]);
        let fallback = transcribed(&[(7, "on"), (8, "one two")], answer());
        assert_eq!(outline(&fallback), ["on", "restarted", "one two", "committed"]);
        assert_eq!(
            outline(&transcribed(&[(7, "```")], answer())),
            ["```", "revised", "one two", "committed"]
        );
        assert_eq!(outline(&transcribed(&[(7, "one")], End::Discarded("failed"))), ["one", "failed"]);
        assert_eq!(transcribed(&[(7, "one")], End::Turn(1, "one".into()))[1].turn, Some(1));
    }

    #[test]
    fn a_stream_resumes_after_each_of_its_items() {
        let answer = || End::Completed(Some("é€".repeat(DELTA_BYTES_MAX / 2)));
        let items = transcribed(&[(7, "other")], answer());
        assert_eq!(items.len(), 6);
        for (index, item) in items.iter().enumerate().take(5) {
            let mut resumed = Transcript { cursor: Cursor::parse(&item.id).unwrap(), items: Vec::new() };
            resumed.close(&closing(answer()), None);
            assert!(resumed.items == items[index + 1..], "after item {index}");
        }
    }
}
