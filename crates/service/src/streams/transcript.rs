//! Turns the leader's pieces and the events of the log into items, so that a client never has a text twice.

use api::stream::StreamItem;
use ids::{Dispatch, StepId};
use proto::peer::StreamPiece;

use super::cursor::{Cursor, Mark, Shown, Source};

/// Maximum size of the text of an item.
const DELTA_BYTES_MAX: usize = 64 << 10;

/// Something that an event means for the stream.
#[derive(Debug, Clone)]
pub(super) enum Entry {
    Closing(Closing),
    /// A task has saved the answer of a model.
    Answer {
        source: Source,
        path: String,
        agent: String,
        text: String,
    },
    /// An item about a tool or an approval.
    Fact(Box<StreamItem>),
}

/// The end of a dispatch of an agent or a task.
#[derive(Debug, Clone)]
pub(super) struct Closing {
    pub(super) step: StepId,
    pub(super) path: String,
    /// `None` if the event does not say.
    pub(super) dispatch: Option<Dispatch>,
    pub(super) is_agent: bool,
    pub(super) end: End,
}

/// How a dispatch has ended.
#[derive(Debug, Clone)]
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

    /// Discards what the client has of a source, if anything.
    pub(super) fn reset(&mut self, source: Source, path: &str, reason: &'static str) {
        if self.cursor.shown.remove(&source).is_some() {
            self.push(StreamItem { reason: Some(reason.into()), ..item_of(source, path, "reset") });
        }
    }

    /// Adds what the leader has sent for the cursor's position.
    pub(super) fn add_piece(&mut self, step: StepId, path: &str, piece: &StreamPiece) {
        let (source, dispatch) = (Source { step, call: piece.call }, Dispatch(piece.dispatch));
        if piece.is_discarded {
            return self.reset(source, path, "failed");
        }
        let empty = Shown { dispatch, run: piece.run, ..Shown::default() };
        let is_other = |shown: &Shown| (shown.dispatch, shown.run) != (empty.dispatch, empty.run);
        if self.cursor.shown.get(&source).is_some_and(is_other) {
            self.reset(source, path, "restarted");
        }
        let writer = match piece.call {
            0 => Writer::of_step(step, path, dispatch, !piece.is_output),
            _ => Writer::of_call(source, path, &piece.agent),
        };
        let (kind, mut offset) = (if piece.is_output { "output" } else { "reasoning" }, piece.side_offset);
        for part in parts(&piece.side) {
            let end = offset + part.len() as u64;
            self.cursor.shown.entry(source).or_insert(empty).side = end;
            self.push(writer.delta(kind, offset, part));
            offset = end;
        }
        self.add_text(&writer, empty, &piece.text);
    }

    fn add_text(&mut self, writer: &Writer<'_>, empty: Shown, text: &str) {
        for part in parts(text) {
            let shown = self.cursor.shown.entry(writer.source).or_insert(empty);
            let offset = shown.text;
            shown.add_text(part);
            self.push(writer.delta("text", offset, part));
        }
    }

    /// Adds an entry of the log. For a closing, `rest` is the end of the reasoning or output.
    pub(super) fn add_entry(&mut self, mark: Mark, entry: Entry, rest: Option<&StreamPiece>) {
        match entry {
            Entry::Closing(closing) => self.close(mark, &closing, rest),
            Entry::Answer { source, path, agent, text } => {
                let writer = Writer::of_call(source, &path, &agent);
                self.complete_answer(&writer, Shown::default(), &text);
                self.cursor.shown.remove(&source);
                self.cursor.pass(mark);
                self.push(StreamItem { seq: Some(mark.seq.0), ..writer.item("committed") });
            }
            Entry::Fact(item) => {
                self.cursor.pass(mark);
                self.push(StreamItem { seq: Some(mark.seq.0), ..*item });
            }
        }
    }

    fn close(&mut self, mark: Mark, closing: &Closing, rest: Option<&StreamPiece>) {
        let (step, source, path) = (closing.step, Source::from(closing.step), closing.path.as_str());
        // An answer that is not saved by now never will be.
        let calls = self.cursor.shown.keys().filter(|other| other.step == step && other.call > 0);
        let unsaved: Vec<Source> = calls.copied().collect();
        let reason = if let End::Discarded(reason) = closing.end { reason } else { "canceled" };
        for call in unsaved {
            self.reset(call, path, reason);
        }
        let Some(dispatch) = closing.dispatch else { return self.cursor.pass(mark) };
        if self.cursor.shown.get(&source).is_some_and(|shown| shown.dispatch != dispatch) {
            self.reset(source, path, "restarted");
        }
        if let Some(rest) = rest {
            self.add_piece(step, path, rest);
        }
        let (answer, turn) = match &closing.end {
            End::Discarded(reason) => {
                self.cursor.pass(mark);
                return self.reset(source, path, reason);
            }
            End::Completed(answer) => (answer.as_deref(), None),
            End::Turn(turn, text) => (Some(text.as_str()), Some(u32::from(*turn))),
            End::Paused => (None, None),
        };
        let writer = Writer::of_step(step, path, dispatch, closing.is_agent);
        if let Some(answer) = answer {
            self.complete_answer(&writer, Shown { dispatch, ..Shown::default() }, answer);
        }
        self.cursor.pass(mark);
        if self.cursor.shown.remove(&source).is_some() || closing.is_agent {
            self.push(StreamItem { seq: Some(mark.seq.0), turn, ..writer.item("committed") });
        }
    }

    /// Adds what it takes for the client's text to equal the committed answer.
    fn complete_answer(&mut self, writer: &Writer<'_>, empty: Shown, answer: &str) {
        let shown = self.cursor.shown.get(&writer.source).copied().unwrap_or(empty);
        let rest = shown.rest(answer);
        if rest.is_none() {
            self.cursor.shown.insert(writer.source, Shown { text: 0, checksum: 0, ..shown });
            let reset = item_of(writer.source, writer.path, "reset");
            self.push(StreamItem { kind: Some("text".into()), reason: Some("revised".into()), ..reset });
        }
        self.add_text(writer, empty, rest.unwrap_or(answer));
    }
}

/// A source with what its items say about it.
struct Writer<'a> {
    source: Source,
    /// That of its step.
    path: &'a str,
    dispatch: Dispatch,
    agent: Option<&'a str>,
}

impl<'a> Writer<'a> {
    fn of_step(step: StepId, path: &'a str, dispatch: Dispatch, is_agent: bool) -> Self {
        Self { source: step.into(), path, dispatch, agent: is_agent.then(|| agent_name(path)) }
    }

    /// To clients, the call of a task is a step that is dispatched once.
    fn of_call(source: Source, path: &'a str, agent: &'a str) -> Self {
        Self { source, path, dispatch: Dispatch(1), agent: Some(agent) }
    }

    fn item(&self, r#type: &'static str) -> StreamItem {
        let mut item = item_of(self.source, self.path, r#type);
        (item.dispatch, item.agent) = (Some(self.dispatch.0), self.agent.map(str::to_owned));
        if self.source.call == 0 && self.agent.is_some() {
            item.call = Some(agent_call(self.source.step, self.dispatch));
        }
        item
    }

    fn delta(&self, kind: &'static str, offset: u64, text: &str) -> StreamItem {
        StreamItem {
            kind: Some(kind.into()),
            offset: Some(offset),
            text: Some(text.to_owned()),
            ..self.item("delta")
        }
    }
}

/// The call of a task has a path of its own, so that a client which keeps texts by step keeps calls apart.
fn item_of(source: Source, path: &str, r#type: &'static str) -> StreamItem {
    let Some(call) = task_call(source.call) else { return StreamItem::new(r#type, Some(path)) };
    StreamItem { step: Some(format!("{path}/{call}")), call: Some(call), ..StreamItem::new(r#type, None) }
}

/// The name of an agent of a workflow is the id of its step.
pub(super) fn agent_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, id)| id)
}

/// The `call` of an agent of a workflow.
pub(super) fn agent_call(step: StepId, dispatch: Dispatch) -> String {
    format!("{step}-{dispatch}")
}

/// The `call` of a task's model, unless there is none.
pub(super) fn task_call(call: u64) -> Option<String> {
    (call > 0).then(|| format!("{call:012x}"))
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
mod tests;
