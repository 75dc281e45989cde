//! The calls of one run of a handler, and the order in which they get their results.
//!
//! - **Invariant:** results are delivered one at a time and in the order of the journal, in the first run as in every
//!   later one.
//! - **Not here:** polling the handler, and saving (`driver`).

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
    mem,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    task::{Wake, Waker},
    time::Duration,
};

use futures_util::task::AtomicWaker;
use hashbrown::HashMap;
use prost::Message as _;
use proto::api::{
    Awaited, ModelUsage, Part, SavedResult, TaskWaits, outcome::Result as Outcome,
    saved_result::Result as Saved,
};
use tokio::time::Instant;

use super::{
    Failure,
    journal::{Journal, ambiguous, changed, ignored},
};

/// How long a result that nobody asks for holds back the later ones, while a branch may be on its way to it.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long it holds back the call of a model or a tool, which then ends the task.
const LONG_PATIENCE: Duration = Duration::from_secs(60);
/// Size at which no further results are saved in the same message.
const SAVE_BYTES: usize = 256 << 10;
/// The scope of the handler itself.
pub(super) const HANDLER: usize = 0;

/// Wakes a scope. Its clones tell whether the scope waits for anything but its calls, which keep none.
#[derive(Debug, Default)]
pub(super) struct ScopeWaker {
    pub(super) wakes: AtomicU32,
    pub(super) parent: AtomicWaker,
}

impl Wake for ScopeWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.wakes.fetch_add(1, Ordering::AcqRel);
        self.parent.wake();
    }
}

/// The handler, or the function of a part.
#[derive(Debug, Default)]
pub(super) struct Scope {
    prefix: String,
    /// The name of the part.
    pub(super) part: Option<String>,
    pub(super) waker: Arc<ScopeWaker>,
    /// Positions of the results that have been neither claimed nor passed over.
    expected: VecDeque<usize>,
    /// Positions of the rejections and edits that have been passed over.
    objections: Vec<usize>,
    /// Positions of the signals and of the results of models and tools that have been passed over.
    passed: Vec<usize>,
    /// The last position that has been delivered to a wait, or to the call of a model or a tool. A plain part that
    /// new code has added is saved last, but is delivered before the results that follow it.
    reached: Option<usize>,
    /// The call of the part.
    owner: Option<usize>,
    /// The calls that wait for a saved result, by its position.
    claims: BinaryHeap<Reverse<(usize, usize)>>,
    /// Calls without a saved result that have not begun.
    held: BTreeSet<usize>,
    awaited: BTreeSet<usize>,
    /// Calls that were first awaited in the current poll.
    fresh: Vec<usize>,
    /// The latest call of each name.
    latest: HashMap<String, usize>,
    /// Whatever the scope does from now on follows from the calls up to this one.
    settled: Option<usize>,
    /// Failures that count only if the function goes on after them.
    failures: Vec<SavedResult>,
    /// What the function of the part has reported.
    pub(super) usage: Option<ModelUsage>,
}

/// Why the handler is polled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Cause {
    /// Its start, or a delivery: the same in every run.
    #[default]
    Delivery,
    /// One timer, or one piece of I/O.
    Event,
    /// Several of those, whose order may differ next time.
    Events,
}

/// One use of `run`, or one wait.
#[derive(Debug, Default)]
pub(super) struct Call {
    pub(super) name: String,
    pub(super) stored: String,
    pub(super) scope: usize,
    pub(super) position: Option<usize>,
    pub(super) saved: Option<Saved>,
    /// What is saved beside the result of a part: its description, and the data of its failure.
    pub(super) details: Option<Box<(Option<Part>, String)>>,
    is_part: bool,
    is_paid: bool,
    /// What its scope had reached when it was made.
    after: Option<usize>,
    /// The poll of the handler that made this call, and what woke that poll. `None` in a task that the handler has
    /// spawned.
    turn: Option<(u64, Cause)>,
    /// The call of the same name before it, if their order matters.
    previous: Option<usize>,
    /// Where its future is in memory, once it is awaited.
    address: Option<usize>,
    /// Whether its scope waited for nothing beside it and calls of the same name.
    is_alone: bool,
    is_delivered: bool,
    /// Unless it is the waker of the scope.
    waker: Option<Waker>,
}

/// What kind of call is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Part,
    /// A part that calls a model or a tool.
    Paid,
    /// A wait for a signal, a child or a person.
    Event,
    Sleep,
}

/// What the driver is to do next.
pub(super) enum Step {
    /// Poll the handler: a call can go on.
    Turn,
    Save(Vec<SavedResult>),
    /// Nothing, until the handler is woken or this time has come.
    Pause(Option<Instant>),
    /// Drop the handler.
    End(Outcome),
}

#[derive(Debug, Default)]
pub(super) struct Replay {
    journal: Journal,
    pub(super) scopes: Vec<Scope>,
    pub(super) calls: Vec<Call>,
    /// Scopes with claims or held calls.
    active: BTreeSet<usize>,
    pub(super) running: usize,
    /// Parts that have finished in this run: those whose results are not saved yet, and those whose are.
    finished: VecDeque<(usize, Saved)>,
    recorded: VecDeque<usize>,
    /// The input with which the task is to start over, as JSON. It takes precedence over the waits.
    pub(super) renewal: Option<String>,
    /// The waits for which the worker gives the task back, by their calls.
    pub(super) waits: BTreeMap<usize, Awaited>,
    /// Ends the task, whatever the handler does.
    pub(super) refusal: Option<Failure>,
    turn: (u64, Cause),
    stalled_since: Option<Instant>,
    patience: Duration,
    long_patience: Duration,
    has_waited_in_vain: bool,
}

impl Replay {
    pub(super) fn new(saved: Vec<SavedResult>, timeout: Option<Duration>) -> Self {
        // A result that is never asked for must not cost the attempt.
        let long_patience = timeout.map_or(LONG_PATIENCE, |timeout| LONG_PATIENCE.min(timeout / 2));
        let patience = PATIENCE.min(long_patience);
        let mut replay = Self { journal: Journal::new(saved), patience, long_patience, ..Self::default() };
        replay.enter(None);
        replay
    }

    /// Makes the scope of a part, or of the handler.
    pub(super) fn enter(&mut self, part: Option<usize>) -> usize {
        let (owner, part) = (part, part.map(|call| &self.calls[call]));
        let (prefix, expected) = self.journal.scope(part.map(|call| call.stored.as_str()));
        let part = part.map(|call| call.name.clone());
        self.running += usize::from(part.is_some());
        self.scopes.push(Scope { prefix, part, expected, owner, ..Scope::default() });
        self.scopes.len() - 1
    }

    /// Ends the scope of a part.
    pub(super) fn leave(&mut self, scope: usize) {
        self.running -= 1;
        self.scopes[scope].failures.clear();
        self.scopes[scope].waker.parent.take();
    }

    pub(super) fn begin_turn(&mut self, cause: Cause) {
        self.turn = (self.turn.0 + 1, cause);
    }

    /// Names a call. `scope` is `None` in a task that the handler has spawned.
    pub(super) fn call(&mut self, scope: Option<usize>, name: &str, kind: Kind) -> usize {
        let (index, is_paid, turn) = (self.calls.len(), kind == Kind::Paid, scope.map(|_| self.turn));
        let is_part = is_paid || kind == Kind::Part;
        let scope = scope.unwrap_or(HANDLER);
        let named = self.journal.name(&self.scopes[scope].prefix, name, is_part);
        let (stored, position) = named.unwrap_or_else(|refusal| {
            self.refuse(refusal);
            Default::default()
        });
        let name = name.to_owned();
        let previous =
            if kind == Kind::Sleep { None } else { self.scopes[scope].latest.insert(name.clone(), index) };
        let call = Call { name, stored, scope, position, is_part, turn, previous, ..Call::default() };
        self.calls.push(Call { is_paid, after: self.scopes[scope].reached, ..call });
        index
    }

    pub(super) fn refuse(&mut self, refusal: Failure) {
        self.refusal.get_or_insert(refusal);
    }

    /// Lets a call wait for its saved result, or for its turn to begin.
    pub(super) fn admit(&mut self, index: usize, address: usize) {
        self.calls[index].address = Some(address);
        if !self.is_order_certain(index) {
            let reason = "another branch uses that name too, and a timer or I/O decides which comes first";
            self.refuse(ambiguous(&self.calls[index].name, reason));
        }
        let call = &mut self.calls[index];
        let scope = &mut self.scopes[call.scope];
        if let Some(position) = call.position {
            call.saved = self.journal.claim(position);
            scope.claims.push(Reverse((position, index)));
        } else {
            scope.held.insert(index);
        }
        scope.awaited.insert(index);
        scope.fresh.push(index);
        self.active.insert(call.scope);
    }

    /// Whether a call follows the previous one of its name in every run.
    fn is_order_certain(&self, index: usize) -> bool {
        let call = &self.calls[index];
        let Some(previous_index) = call.previous else { return true };
        let previous = &self.calls[previous_index];
        let (Some((turn, cause)), Some((previous_turn, previous_cause))) = (call.turn, previous.turn) else {
            return false;
        };
        let is_together = turn == previous_turn && cause != Cause::Events;
        let is_prompt =
            cause == Cause::Delivery && (previous_cause == Cause::Delivery || previous.is_delivered);
        // In a loop, each future takes the place of the one before. Branches have places of their own.
        let follows = self.scopes[call.scope].settled >= call.previous || previous.address == call.address;
        is_together || is_prompt || follows
    }

    /// Whether a call can go on. If not, `waker` is woken when it can.
    pub(super) fn is_resumed(&mut self, index: usize, waker: &Waker) -> bool {
        let call = &mut self.calls[index];
        let scope = &self.scopes[call.scope];
        if self.refusal.is_none() && !scope.awaited.contains(&index) {
            return true;
        }
        call.waker = (waker.data() != Arc::as_ptr(&scope.waker).cast()).then(|| waker.clone());
        false
    }

    /// Lets a part wait for the delivery of the result that it has just got.
    pub(super) fn finish(&mut self, index: usize, result: Saved) {
        self.scopes[self.calls[index].scope].awaited.insert(index);
        self.finished.push_back((index, result));
    }

    /// Notes that the future of a call is gone.
    pub(super) fn forget(&mut self, index: usize) {
        let call = &mut self.calls[index];
        call.waker = None;
        self.scopes[call.scope].awaited.remove(&index);
        self.scopes[call.scope].held.remove(&index);
    }

    /// Notes what a scope waits for now that it has been polled.
    pub(super) fn end_poll(&mut self, scope: usize) {
        let fresh = mem::take(&mut self.scopes[scope].fresh);
        let Some(first) = fresh.first() else { return };
        let is_namesake = |call: &usize| self.calls[*call].name == self.calls[*first].name;
        if self.is_idle(scope) && self.scopes[scope].awaited.iter().all(is_namesake) {
            for call in fresh {
                self.calls[call].is_alone = true;
            }
        }
    }

    fn is_idle(&self, scope: usize) -> bool {
        let waker = &self.scopes[scope].waker;
        Arc::strong_count(waker) == 1 && waker.wakes.load(Ordering::Acquire) == 0
    }

    /// Does the next thing that is due. The handler can go no further by itself.
    pub(super) fn step(&mut self, now: Instant) -> Step {
        if let Some(refusal) = self.refusal.clone() {
            return Step::End(refusal.into_outcome());
        }
        let mut next = self.active.first().copied();
        while let Some(scope) = next {
            if let Some(step) = self.replay(scope, now) {
                self.stalled_since = None;
                return step;
            }
            next = self.active.range(scope + 1..).next().copied();
        }
        if self.active.is_empty() {
            self.stalled_since = None;
        }
        if let Some(call) = self.recorded.pop_front() {
            self.deliver(call);
            return Step::Turn;
        }
        if let Some((call, failure)) = self.finished.pop_front_if(|(_, result)| !is_output(result)) {
            if self.deliver(call) {
                let failure = self.saved_result(call, failure);
                self.scopes[self.calls[call].scope].failures.push(failure);
            }
            return Step::Turn;
        }
        if !self.finished.is_empty() {
            return Step::Save(self.take_outputs());
        }
        if self.running > 0 || !self.active.is_empty() {
            let ends = self.stalled_since.map(|since| [since + self.patience, since + self.long_patience]);
            return Step::Pause(ends.into_iter().flatten().find(|end| *end > now));
        }
        let outcome = match &self.renewal {
            Some(input_json) => Outcome::RenewJson(input_json.clone()),
            None if self.waits.is_empty() => return Step::Pause(None),
            None => Outcome::Waits(TaskWaits { waits: self.waits.values().cloned().collect() }),
        };
        let failures = mem::take(&mut self.scopes[HANDLER].failures);
        let results: Vec<_> = self.journal.take_format().into_iter().chain(failures).collect();
        if results.is_empty() { Step::End(outcome) } else { Step::Save(results) }
    }

    /// Delivers the next saved result of a scope if it is due, or lets its other calls begin once there is none.
    fn replay(&mut self, index: usize, now: Instant) -> Option<Step> {
        loop {
            let scope = &mut self.scopes[index];
            while scope.expected.pop_front_if(|position| self.journal.is_claimed(*position)).is_some() {}
            while scope.claims.peek().is_some_and(|Reverse((_, call))| !scope.awaited.contains(call)) {
                scope.claims.pop();
            }
            match (scope.claims.peek().copied(), scope.expected.front().copied()) {
                (None, _) if scope.held.is_empty() => {
                    self.active.remove(&index);
                    return None;
                }
                (None, None) => return self.begin(index, now),
                (Some(Reverse((position, call))), expected)
                    if expected.is_none_or(|next| position < next) =>
                {
                    scope.claims.pop();
                    if self.calls[call].is_paid || !self.calls[call].is_part {
                        scope.reached = scope.reached.max(Some(position));
                    }
                    if self.calls[call].is_part {
                        self.journal.note_delivery(position);
                    }
                    self.deliver(call);
                    return Some(Step::Turn);
                }
                _ => {
                    // The handler has then dropped a part, and may have dropped many.
                    self.has_waited_in_vain |= now >= *self.stalled_since.get_or_insert(now) + self.patience;
                    if !self.has_waited_in_vain && !self.is_idle(index) {
                        return None;
                    }
                    let passed = self.scopes[index].expected.pop_front();
                    let objection = passed.filter(|position| self.journal.objection(*position).is_some());
                    self.scopes[index].objections.extend(objection);
                    let Journal { paid, signals, .. } = &self.journal;
                    let counts = |position: &usize| paid.contains(position) || signals.contains(position);
                    self.scopes[index].passed.extend(passed.filter(counts));
                }
            }
        }
    }

    fn begin(&mut self, scope: usize, now: Instant) -> Option<Step> {
        let Scope { objections, held, .. } = &self.scopes[scope];
        if let Some(question) = objections.iter().find_map(|position| self.journal.objection(*position))
            && let Some(part) = held.iter().map(|call| &self.calls[*call]).find(|call| call.is_part)
        {
            return Some(Step::End(ignored(&part.name, question).into_outcome()));
        }
        let free: Vec<usize> = held.iter().copied().filter(|call| self.repeated(*call).is_none()).collect();
        if free.is_empty() {
            let call = *held.first()?;
            return self.refuse_repetition(call, now);
        }
        // The next worker must not take another way than this one.
        let failures = mem::take(&mut self.scopes[scope].failures);
        if !failures.is_empty() {
            return Some(Step::Save(self.journal.take_format().into_iter().chain(failures).collect()));
        }
        for call in free {
            self.scopes[scope].held.remove(&call);
            self.resume(call);
        }
        Some(Step::Turn)
    }

    /// A call, and those of the parts around it.
    fn around(&self, call: usize) -> impl Iterator<Item = &Call> {
        let outer = |call: &&Call| Some(&self.calls[self.scopes[call.scope].owner?]);
        std::iter::successors(Some(&self.calls[call]), outer)
    }

    /// The scope and the position of a result that the call of a model or a tool may repeat: no call has asked for
    /// it, and it was saved after the handler had come this far.
    fn repeated(&self, index: usize) -> Option<(usize, usize)> {
        let (call, journal) = (Some(&self.calls[index]).filter(|call| call.is_paid)?, &self.journal);
        // One more call of a name in each turn of a chat would shift the results of that name into earlier turns.
        let may_repeat = |position: &usize| {
            !journal.is_claimed(*position) && (journal.paid.contains(position) || journal.has(&call.name))
        };
        self.around(index).find_map(|outer| {
            let passed = &self.scopes[outer.scope].passed;
            let later = &passed[passed.partition_point(|position| Some(*position) <= outer.after)..];
            Some((outer.scope, later.iter().copied().find(may_repeat)?))
        })
    }

    /// Ends the task, unless another branch may be on its way to the result that a call would repeat.
    fn refuse_repetition(&mut self, call: usize, now: Instant) -> Option<Step> {
        let (scope, position) = self.repeated(call)?;
        if !self.finished.is_empty() || !self.recorded.is_empty() {
            self.stalled_since = None;
            return None;
        }
        let is_overdue = now >= *self.stalled_since.get_or_insert(now) + self.long_patience;
        let is_alone = self.running < self.around(call).count() && self.is_idle(scope);
        let result = || self.journal.name_at(position).unwrap_or_default();
        (is_overdue || is_alone).then(|| Step::End(changed(&self.calls[call].name, result()).into_outcome()))
    }

    /// The next outputs to save, each after the failures that its scope has gone on from.
    fn take_outputs(&mut self) -> Vec<SavedResult> {
        let (mut results, mut bytes) = (Vec::from_iter(self.journal.take_format()), 0);
        while bytes < SAVE_BYTES
            && let Some((call, output)) = self.finished.pop_front_if(|(_, result)| is_output(result))
        {
            let output = self.saved_result(call, output);
            bytes += output.encoded_len();
            results.append(&mut self.scopes[self.calls[call].scope].failures);
            results.push(output);
            self.recorded.push_back(call);
        }
        results
    }

    fn saved_result(&mut self, call: usize, result: Saved) -> SavedResult {
        let Call { stored, details, .. } = &mut self.calls[call];
        let (part, failure_json) = details.take().map(|details| *details).unwrap_or_default();
        SavedResult { name: stored.clone(), result: Some(result), failure_json, part }
    }

    /// The data of the saved failure that a call has received.
    pub(super) fn failure_data(&mut self, call: usize) -> Option<String> {
        self.journal.failure_data.remove(&self.calls[call].position?)
    }

    /// The next outputs to save now that the handler has ended, and so has not gone on from any failure.
    pub(super) fn take_last_outputs(&mut self) -> Option<Vec<SavedResult>> {
        self.scopes[HANDLER].failures.clear();
        self.finished.retain(|(_, result)| is_output(result));
        (!self.finished.is_empty() && self.refusal.is_none()).then(|| self.take_outputs())
    }

    /// Returns whether anybody still waits for the call.
    fn deliver(&mut self, index: usize) -> bool {
        let call = &mut self.calls[index];
        call.is_delivered = true;
        if call.is_alone {
            let settled = &mut self.scopes[call.scope].settled;
            *settled = Some(index).max(*settled);
        }
        self.resume(index)
    }

    fn resume(&mut self, index: usize) -> bool {
        let call = &mut self.calls[index];
        let scope = &mut self.scopes[call.scope];
        let is_awaited = scope.awaited.remove(&index);
        match call.waker.take() {
            Some(waker) => waker.wake(),
            None if is_awaited => scope.waker.wake_by_ref(),
            None => {}
        }
        is_awaited
    }
}

fn is_output(result: &Saved) -> bool {
    matches!(result, Saved::OutputJson(_))
}
