//! What agents and workers write while they work, in the memory of their shard's leader.
//!
//! Readers poll with their positions, so the leader keeps nothing for them, and a slow one holds up nobody.
//!
//! - **Invariant:** none of this is in the log, and losing it changes no outcome.
//! - **Invariant:** work that has written nothing has no entry.

mod answers;
mod segment;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use hashbrown::HashMap;
use ids::{Dispatch, Seq, SessionId, StepId};
use parking_lot::Mutex;
use proto::{
    api::AnswerPiece,
    peer::{StreamPieces, StreamPoll, StreamPosition},
};
use tokio::{sync::watch, time::Instant};

pub(crate) use self::answers::saved_calls;
pub use self::segment::TextKind;
use self::{
    answers::Answers,
    segment::{Redact, Segment},
};
use crate::TaskId;

/// Maximum number of steps of a session that a reader follows at a time. The id of each of its items names them all.
pub const LIVE_STEPS_MAX: usize = 32;
/// How long a poll waits for something new.
pub(crate) const POLL_WAIT: Duration = Duration::from_secs(5);
/// The memory for the text of all steps on a node.
const NODE_BYTES_MAX: usize = 64 << 20;
/// Size of its texts at which a response ends.
const RESPONSE_BYTES: usize = 256 << 10;
/// Maximum bytes of one text in a response, while its work goes on.
const PIECE_BYTES_MAX: usize = 64 << 10;
/// How long reasoning and output are kept after their work has ended, for readers that come late.
const RETENTION: Duration = Duration::from_secs(60);
const NODE_READERS_MAX: usize = 10_000;
const SESSION_READERS_MAX: usize = 100;

/// The text of the work that this node leads, and the count of the streams that it serves.
#[derive(Default)]
pub struct Streams {
    redact: OnceLock<Box<Redact>>,
    state: Mutex<State>,
}

/// Measurements of a node's streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamCounts {
    /// Open streams of clients.
    pub readers: usize,
    /// Streams that a limit has refused.
    pub refused: u64,
    /// Memory that the kept text takes.
    pub bytes: usize,
    /// Bytes that agents and workers have written.
    pub written: u64,
    /// Bytes that were dropped for lack of room.
    pub dropped: u64,
}

#[derive(Default)]
struct State {
    open: BTreeMap<TaskId, Segment>,
    answers: BTreeMap<TaskId, Answers>,
    closed: HashMap<TaskId, Segment>,
    /// When the closed ones expire, oldest first.
    expiry: VecDeque<(Instant, TaskId)>,
    /// Dropping a sender wakes the polls of its session.
    polls: HashMap<SessionId, watch::Sender<()>>,
    readers: HashMap<SessionId, usize>,
    counts: StreamCounts,
}

impl State {
    /// Drops the oldest closed segment. Returns whether there was one.
    fn evict(&mut self) -> bool {
        let Some((_, id)) = self.expiry.pop_front() else { return false };
        self.counts.bytes -= self.closed.remove(&id).map_or(0, |segment| segment.bytes());
        true
    }

    /// What is new of the work that goes on.
    fn read_open(&self, session: SessionId, poll: &StreamPoll) -> StreamPieces {
        let known: BTreeMap<(TaskId, u64), &StreamPosition> = poll
            .positions
            .iter()
            .filter_map(|position| Some(((task_id(session, position)?, position.call), position)))
            .collect();
        let known = &known;
        let continued = known.iter().filter_map(|((id, call), position)| match call {
            0 => self.open.get(id)?.read(*id, Some(*position), PIECE_BYTES_MAX),
            _ => self.answers.get(id)?.continued(*id, position),
        });
        let first = TaskId { session, step: StepId::default(), dispatch: Dispatch(0) };
        let tasks = self.answers.range(first..).take_while(|(id, _)| id.session == session);
        let answers = tasks.flat_map(|(&id, answers)| {
            answers.begun(id, Seq(poll.next_seq), move |call| known.contains_key(&(id, call)))
        });
        let begun = self
            .open
            .range(first..)
            .take_while(|(id, _)| id.session == session)
            .filter(|(id, segment)| segment.since.0 <= poll.next_seq && !known.contains_key(&(**id, 0)))
            .filter_map(|(id, segment)| segment.read(*id, None, PIECE_BYTES_MAX))
            .chain(answers)
            .take(LIVE_STEPS_MAX.saturating_sub(known.len()));
        let (mut response, mut bytes) = (StreamPieces::default(), 0);
        for piece in continued.chain(begun) {
            bytes += piece.text.len() + piece.side.len();
            response.pieces.push(piece);
            if bytes >= RESPONSE_BYTES {
                break;
            }
        }
        response
    }

    /// The rest of work that is over.
    fn read_final(&mut self, session: SessionId, poll: &StreamPoll) -> StreamPieces {
        let (mut response, mut bytes) = (StreamPieces::default(), 0);
        for position in &poll.positions {
            if bytes >= RESPONSE_BYTES {
                break;
            }
            response.covered += 1;
            let Some(id) = task_id(session, position) else { continue };
            let Some(segment) = self.open.get_mut(&id).or_else(|| self.closed.get_mut(&id)) else { continue };
            self.counts.bytes -= segment.bytes();
            segment.finish();
            self.counts.bytes += segment.bytes();
            if let Some(piece) = segment.read(id, Some(position), usize::MAX) {
                bytes += piece.side.len();
                response.pieces.push(piece);
            }
        }
        response
    }
}

fn task_id(session: SessionId, position: &StreamPosition) -> Option<TaskId> {
    Some(TaskId { session, step: position.step.parse().ok()?, dispatch: Dispatch(position.dispatch) })
}

impl Streams {
    /// Sets how secrets are removed, once. `redact` takes from a text that goes on what may be shown, and leaves an end
    /// that may become a secret.
    pub fn redact_with(&self, redact: impl Fn(&mut String) -> String + Send + Sync + 'static) {
        self.redact.get_or_init(|| Box::new(redact));
    }

    /// The writer for one dispatch of a step. Readers get its text once they have the events before `since`.
    #[must_use]
    pub fn writer(self: &Arc<Self>, id: TaskId, since: Seq) -> StreamWriter {
        StreamWriter { streams: Arc::clone(self), id, since, has_written: AtomicBool::new(false) }
    }

    /// Counts a client's stream until the permit is dropped.
    ///
    /// # Errors
    ///
    /// The node or the session has too many.
    pub fn admit(self: &Arc<Self>, session: SessionId) -> Result<StreamPermit, String> {
        let mut state = self.state.lock();
        let refusal = if state.counts.readers >= NODE_READERS_MAX {
            format!("this node already serves {NODE_READERS_MAX} streams")
        } else if state.readers.get(&session).is_some_and(|count| *count >= SESSION_READERS_MAX) {
            format!("this node already serves {SESSION_READERS_MAX} streams of session {session}")
        } else {
            *state.readers.entry(session).or_default() += 1;
            state.counts.readers += 1;
            return Ok(StreamPermit { streams: Arc::clone(self), session });
        };
        state.counts.refused += 1;
        Err(refusal)
    }

    /// The current measurements.
    #[must_use]
    pub fn counts(&self) -> StreamCounts {
        self.state.lock().counts
    }

    /// Answers a reader on any node. Cancel safe.
    pub async fn poll(&self, poll: &StreamPoll) -> StreamPieces {
        let Ok(session) = poll.session.parse::<SessionId>() else { return StreamPieces::default() };
        if poll.is_final {
            return self.state.lock().read_final(session, poll);
        }
        let deadline = Instant::now() + POLL_WAIT;
        loop {
            let mut written = {
                let mut state = self.state.lock();
                let response = state.read_open(session, poll);
                if !response.pieces.is_empty() {
                    return response;
                }
                state.polls.entry(session).or_default().subscribe()
            };
            if tokio::time::timeout_at(deadline, written.changed()).await.is_err() {
                return StreamPieces::default();
            }
        }
    }

    /// Frees what nobody needs any more. Never returns.
    pub(crate) async fn expire(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL_WAIT).await;
            let (now, mut state) = (Instant::now(), self.state.lock());
            while state.expiry.front().is_some_and(|(at, _)| *at <= now) {
                state.evict();
            }
            state.polls.retain(|_, polls| polls.receiver_count() > 0);
        }
    }
}

impl std::fmt::Debug for Streams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Streams").finish_non_exhaustive()
    }
}

/// Writes the text of one dispatch of a step. Dropping it ends that text.
#[derive(Debug)]
pub struct StreamWriter {
    streams: Arc<Streams>,
    id: TaskId,
    since: Seq,
    has_written: AtomicBool,
}

impl StreamWriter {
    /// Appends text, and wakes the session's readers.
    pub fn write(&self, kind: TextKind, text: &str) {
        self.has_written.store(true, Ordering::Relaxed);
        let mut guard = self.streams.state.lock();
        let state = &mut *guard;
        while state.counts.bytes >= NODE_BYTES_MAX && state.evict() {}
        let has_room = state.counts.bytes < NODE_BYTES_MAX;
        state.counts.bytes -= state.open.get(&self.id).map_or(0, Segment::bytes);
        let segment = state.open.entry(self.id).or_insert_with(|| Segment::new(self.since));
        let dropped = segment.write(kind, text, self.streams.redact.get().map(|redact| &**redact), has_room);
        state.counts.bytes += segment.bytes();
        state.counts.written += text.len() as u64;
        state.counts.dropped += dropped as u64;
        state.polls.remove(&self.id.session);
    }

    /// Appends to an answer of a task's model. Readers get a new one once they have the events before `since`.
    pub(crate) fn write_answer(&self, piece: &AnswerPiece, since: Seq) {
        let redact = self.streams.redact.get().map(|redact| &**redact);
        self.change_answers(piece.text.len(), |answers, has_room| {
            answers.write(piece, since, redact, has_room)
        });
    }

    /// Drops the text of an answer that is about to be saved, and ignores any more of it.
    pub(crate) fn end_answer(&self, call: u64) {
        self.change_answers(0, |answers, _| {
            answers.end(call, false);
            0
        });
    }

    /// `change` is told whether there is room, and returns how many of the `written` bytes it has dropped.
    fn change_answers(&self, written: usize, change: impl FnOnce(&mut Answers, bool) -> usize) {
        self.has_written.store(true, Ordering::Relaxed);
        let mut guard = self.streams.state.lock();
        let state = &mut *guard;
        while state.counts.bytes >= NODE_BYTES_MAX && state.evict() {}
        let has_room = state.counts.bytes < NODE_BYTES_MAX;
        let answers = state.answers.entry(self.id).or_default();
        state.counts.bytes -= answers.bytes();
        state.counts.dropped += change(answers, has_room) as u64;
        state.counts.bytes += answers.bytes();
        state.counts.written += written as u64;
        state.polls.remove(&self.id.session);
    }

    /// Discards what has been written, because another request answers instead.
    pub fn restart(&self) {
        if !self.has_written.load(Ordering::Relaxed) {
            return;
        }
        let mut guard = self.streams.state.lock();
        let state = &mut *guard;
        let Some(segment) = state.open.get_mut(&self.id) else { return };
        state.counts.bytes -= segment.bytes();
        segment.restart();
        state.counts.bytes += segment.bytes();
        state.polls.remove(&self.id.session);
    }
}

impl Drop for StreamWriter {
    fn drop(&mut self) {
        if !*self.has_written.get_mut() {
            return;
        }
        let mut state = self.streams.state.lock();
        let answers = state.answers.remove(&self.id);
        state.counts.bytes -= answers.map_or(0, |answers| answers.bytes());
        let Some(mut segment) = state.open.remove(&self.id) else { return };
        state.counts.bytes -= segment.bytes();
        if segment.close() {
            state.counts.bytes += segment.bytes();
            let replaced = state.closed.insert(self.id, segment);
            state.counts.bytes -= replaced.map_or(0, |segment| segment.bytes());
            state.expiry.push_back((Instant::now() + RETENTION, self.id));
        }
    }
}

/// Counts a client's stream until it is dropped.
#[derive(Debug)]
pub struct StreamPermit {
    streams: Arc<Streams>,
    session: SessionId,
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut state = self.streams.state.lock();
        state.counts.readers -= 1;
        let Some(count) = state.readers.get_mut(&self.session) else { return };
        *count -= 1;
        if *count == 0 {
            state.readers.remove(&self.session);
        }
    }
}
