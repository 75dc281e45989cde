//! Rebuilds a session from its events.
//!
//! Every event reveals the command that caused it, and the machine is deterministic: the same commands in the same
//! order produce the same events. Each replayed event is compared with the original, so a session is either
//! rebuilt exactly or refused.

use alloc::{boxed::Box, collections::BTreeMap, string::String, sync::Arc, vec, vec::Vec};

use ids::{Seq, SessionId, StepId, Timestamp};

use crate::{
    Admission, Approval, Command, Decision, Definition, Event, EventData, Failure, HistoryPart, IfLocked,
    Key, Lock, MemoryTables, NodeKind, Opening, Pause, Read as _, Refusal, Resolution, ResolveStep, Row,
    SessionLimits, SessionRow, ShardRow, StartSession, StepDetail, StepRow, StepStatus, Tables, TaskWait,
    TimerKind, Value, Wait,
    apply::{apply_one, check_len},
    limits::IMPORT_ROWS_MAX,
    session::{
        admission::begin_without_lock,
        import::mark_imported,
        start::start_in,
        timers::{end_backoff, fire_one},
        tree::replay_event,
    },
    staging::Staging,
};

/// Rebuilds the rows of a session from its events.
///
/// The command behind the last event is applied in full, so the result may hold events beyond `events`.
///
/// `start` is the command that started the session, with the id that the new rows are to have. `items` are
/// the item lists of its maps, which events do not contain. `machine_version` is the feature level to replay
/// with. Replaying costs as much as applying the original commands.
///
/// # Errors
///
/// The events do not follow from `start`, do not begin with the session's first, or make too many rows.
pub fn replay(
    definition: &Arc<Definition>,
    machine_version: u32,
    start: StartSession,
    events: &[Event],
    items: &BTreeMap<StepId, Vec<Value>>,
) -> Result<MemoryTables, Refusal> {
    let limits = definition.limits.tightened(&start.limits);
    let (started, tables) = (&BTreeMap::new(), MemoryTables::for_replay());
    let mut replay =
        Replay { id: start.session, limits, definition: Arc::clone(definition), items, started, tables };
    replay.tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { machine_version, ..ShardRow::default() })));
    replay.tables.put(Key::Definition(definition.hash), Row::Definition(Arc::clone(definition)));
    replay.start(start, events).ok_or(Refusal::NotReplayable(Seq(0)))?;
    let mut replayed = replay.compare(events, 0)?;
    while replayed < events.len() {
        let event = &events[replayed];
        replay.apply_cause(event, &events[replayed + 1..]).ok_or(Refusal::NotReplayable(event.seq))?;
        if replay.tables.shard().has_level_3() {
            check_len("number of rows", replay.tables.iter().len(), IMPORT_ROWS_MAX)?;
        }
        let count = replay.compare(events, replayed)?;
        if count == replayed {
            return Err(Refusal::NotReplayable(event.seq));
        }
        replayed = count;
    }
    Ok(replay.tables)
}

/// Replays events of a part until the stage is full, and at least one. Returns how many. `events` follow those that
/// were replayed before; with `start`, they are the first. `limits` are the session's at its start.
pub(super) fn replay_part<'a>(
    tables: Staging<'a>,
    (id, limits): (SessionId, SessionLimits),
    start: Option<StartSession>,
    events: &[Event],
    part: &HistoryPart,
) -> Result<(Staging<'a>, usize), Refusal> {
    let current = tables.session(id).map(|row| row.definition);
    let hash = current.or_else(|| Some(start.as_ref()?.definition)).ok_or(Refusal::UnknownSession(id))?;
    let definition = tables.definition(hash).ok_or(Refusal::UnknownDefinition(hash))?;
    let mut replay = Replay { id, limits, definition, items: &part.items, started: &part.started, tables };
    if let Some(start) = start {
        replay.start(start, events).ok_or(Refusal::NotReplayable(Seq(0)))?;
    }
    for (index, event) in events.iter().enumerate() {
        // Otherwise the command behind an earlier event has produced it, perhaps in an earlier stage.
        if replay.tables.session(id).is_some_and(|row| row.next_seq <= event.seq) {
            if index > 0 && replay.tables.is_full() {
                return Ok((replay.tables, index));
            }
            replay.apply_cause(event, &events[index + 1..]).ok_or(Refusal::NotReplayable(event.seq))?;
        }
        if replay.tables.event(id, event.seq).as_ref() != Some(event) {
            return Err(Refusal::NotReplayable(event.seq));
        }
    }
    Ok((replay.tables, events.len()))
}

/// Makes a start wait if the session's second event says that it did.
fn queued_as_before(mut start: StartSession, events: &[Event]) -> StartSession {
    if let Some(EventData::SessionQueued { lock, until }) = events.get(1).map(|event| &event.data) {
        // A lock that nobody may hold, so that the session waits until an event says that it began.
        let lock = lock.clone().map(|key| Lock { key, limit: 0, if_locked: IfLocked::Wait, hold_ms: 0 });
        start.admission = Admission { not_before: *until, lock, ..start.admission };
    }
    start
}

/// The limits that a session had at its start.
///
/// Every retry extends the time limit, and the session's row holds only the extended one.
#[must_use]
pub fn limits_at_start(row: &SessionRow, events: &[Event]) -> SessionLimits {
    if let Some(corrections) = &row.corrections {
        return corrections.limits;
    }
    if let Some(limits) = row.tree.as_ref().and_then(|tree| tree.first_limits) {
        return limits;
    }
    if row.extended_ms > 0 {
        return row.unextended_limits();
    }
    // Before feature level 3, the extensions add up, and only the events show them.
    let (mut limits, mut ended) = (row.limits, false);
    for event in events {
        match event.data {
            // The import reset the limits, so earlier retries no longer count.
            EventData::SessionImported { .. } if !ended => limits = row.limits,
            EventData::SessionRetried if limits.duration_ms > 0 => {
                let elapsed = event.at.since(row.began_at()).as_millis();
                limits.duration_ms = limits.duration_ms.saturating_sub(u64::try_from(elapsed).unwrap_or(0));
            }
            _ => {}
        }
        ended = event.data.ends_session() || (ended && event.data != EventData::SessionRetried);
    }
    limits
}

struct Replay<'a, T> {
    id: SessionId,
    /// Limits at its start.
    limits: SessionLimits,
    /// Its definition as of the last replayed event.
    definition: Arc<Definition>,
    items: &'a BTreeMap<StepId, Vec<Value>>,
    /// As in [`HistoryPart`].
    started: &'a BTreeMap<StepId, Timestamp>,
    tables: T,
}

impl<T: Tables> Replay<'_, T> {
    /// Starts the session as its first events say.
    fn start(&mut self, start: StartSession, events: &[Event]) -> Option<()> {
        let Event { at, data: EventData::SessionStarted { keys, .. }, .. } = events.first()? else {
            return None;
        };
        let start = queued_as_before(start, events);
        start_in(&mut self.tables, *at, &start, (None, keys.clone()), &mut Vec::new()).ok().map(drop)
    }

    fn apply(&mut self, now: Timestamp, command: Command) -> Option<()> {
        // These tables have no chunks. Whoever imports the rows checks that the shard has them.
        // Not `apply`, which handles notices: events say what has followed from them.
        apply_one(&mut self.tables, now, &command, &mut Vec::new()).ok().map(drop)
    }

    /// Compares the events produced since `from` with the expected ones. Returns how many events there are now.
    fn compare(&self, events: &[Event], from: usize) -> Result<usize, Refusal> {
        let row = self.tables.session(self.id).ok_or(Refusal::NotReplayable(Seq(0)))?;
        let replayed = usize::try_from(row.next_seq.0).unwrap_or(usize::MAX);
        for event in events.iter().take(replayed).skip(from) {
            if self.tables.event(self.id, event.seq).as_ref() != Some(event) {
                return Err(Refusal::NotReplayable(event.seq));
            }
        }
        Ok(replayed)
    }

    /// Applies the command that caused an event. Must not be called for events that an earlier command has
    /// already reproduced.
    fn apply_cause(&mut self, event: &Event, later: &[Event]) -> Option<()> {
        let (session, now) = (self.id, event.at);
        if replay_event(&mut self.tables, session, event) {
            return Some(());
        }
        let command = match &event.data {
            EventData::SignalReceived { name, payload, id } => {
                Command::Signal { session, name: name.clone(), payload: payload.clone(), id: *id }
            }
            EventData::ApprovalDecided { decision, value, reason, by, approver, question } => {
                let decision = match (decision.as_str(), value) {
                    ("approve", None) => Decision::Approve,
                    ("edit", Some(value)) => Decision::Edit(value.clone()),
                    ("reject", None) => Decision::Reject { reason: reason.clone() },
                    _ => return None,
                };
                Command::Approve {
                    session,
                    step: event.step,
                    approval: Approval {
                        decision,
                        by: by.clone(),
                        approver: approver.clone(),
                        question: *question,
                    },
                }
            }
            EventData::ApprovalGiven { approver, .. } => {
                let (by, approver) = (String::new(), Some(approver.clone()));
                let approval = Approval { decision: Decision::Approve, by, approver, question: None };
                Command::Approve { session, step: event.step, approval }
            }
            EventData::SessionCanceled { reason } => Command::Cancel { session, reason: reason.clone() },
            EventData::SessionRetried => Command::Retry { session },
            EventData::SessionCorrected { definition } => {
                self.apply(now, Command::Correct { session, definition: *definition, version: 0 })?;
                self.definition = self.tables.definition(self.tables.session(session)?.definition)?;
                return Some(());
            }
            EventData::SessionImported { origin, events, inherits } => {
                let (from, effects) = ((*origin, *events, *inherits), &mut Vec::new());
                return mark_imported(&mut self.tables, now, session, from, &self.limits, effects).ok();
            }
            EventData::SessionAdmitted => {
                begin_without_lock(&mut self.tables, now, session);
                return Some(());
            }
            // The session reached its time limit.
            EventData::SessionFailed { .. } if event.step.is_none() => {
                fire_one(&mut self.tables, now, session, TimerKind::Deadline, &mut Vec::new());
                return Some(());
            }
            data => return self.apply_step_cause(event, event.step?, data, later),
        };
        self.apply(now, command)
    }

    fn apply_step_cause(
        &mut self,
        event: &Event,
        step: StepId,
        data: &EventData,
        later: &[Event],
    ) -> Option<()> {
        let (session, now, effects) = (self.id, event.at, &mut Vec::new());
        let status = self.row(step)?.status;
        // The wait ended on its own, or the next attempt was due and a limit was reached.
        if status == StepStatus::Waiting
            || (status == StepStatus::Backoff && matches!(data, EventData::SessionFailed { .. }))
        {
            fire_one(&mut self.tables, now, session, TimerKind::Step(step), effects);
            return Some(());
        }
        // No event records the end of a backoff.
        end_backoff(&mut self.tables, now, (session, step), effects);
        let row = self.row(step)?;
        if let EventData::StepRedispatched { .. } = data {
            return self.apply(now, Command::Redispatch(vec![(session, step)]));
        }
        if let EventData::StepSuspected { end } = data {
            return self.apply(now, Command::Suspect { end: *end, steps: vec![(session, step)] });
        }
        let resolve = self.resolve(event, later, &row, self.resolution(event, &row)?)?;
        self.apply(now, resolve)
    }

    fn row(&self, step: StepId) -> Option<StepRow> {
        self.tables.step(self.id, step)
    }

    fn resolve(
        &self,
        event: &Event,
        later: &[Event],
        row: &StepRow,
        resolution: Resolution,
    ) -> Option<Command> {
        let (started_at, report) = match &event.data {
            EventData::StepCompleted { started_at, report, .. }
            | EventData::StepFailed { started_at, report, .. }
            | EventData::ToolsCalled { started_at, report, .. } => (*started_at, report.clone()),
            // When the work began is recorded only in the step's completion.
            _ => {
                let completion = |next: &Event| match next.data {
                    EventData::StepCompleted { started_at, .. } if next.step == event.step => {
                        Some(started_at)
                    }
                    _ => None,
                };
                let started_at = self.started.get(&event.step?).copied();
                let started_at = started_at.or_else(|| later.iter().find_map(completion));
                (started_at.unwrap_or(event.at), None)
            }
        };
        let (session, step, dispatch) = (self.id, event.step?, row.dispatch);
        Some(Command::ResolveStep(ResolveStep { session, step, dispatch, started_at, resolution, report }))
    }

    fn resolution(&self, event: &Event, row: &StepRow) -> Option<Resolution> {
        let kind = &self.definition.node(event.step?.node).kind;
        Some(match &event.data {
            EventData::StepCompleted { output: Some(output), .. } => Resolution::Completed(output.clone()),
            EventData::StepCompleted { output: None, .. } => match kind {
                NodeKind::Loop { .. } => Resolution::Again(false),
                // The signal had arrived before the step began to wait.
                NodeKind::Wait(Wait::Signal { .. }) => Resolution::Entered,
                NodeKind::Wait(Wait::Timer { .. } | Wait::Approval { .. })
                | NodeKind::Work
                | NodeKind::Task { .. }
                | NodeKind::Branch { .. }
                | NodeKind::Fork { .. }
                | NodeKind::Map { .. }
                | NodeKind::Agent { .. }
                | NodeKind::Memory
                | NodeKind::Child
                | NodeKind::Call => return None,
            },
            EventData::StepFailed { failure, retry_at, .. } => {
                self.failed_attempt(event, row, failure, *retry_at, false)?
            }
            EventData::StepDeferred { failure, until, .. } => {
                self.failed_attempt(event, row, failure, Some(*until), true)?
            }
            EventData::ToolsCalled { answer, calls, .. } => {
                Resolution::Called { answer: answer.clone(), calls: calls.clone() }
            }
            EventData::ResultSaved { saved, .. } => {
                let after = if let StepDetail::Saved { results, .. } = row.detail { results } else { 0 };
                Resolution::Saved { after, results: vec![saved.clone()] }
            }
            EventData::TaskSuspended { name, signal, until, .. } => {
                let for_ms = until.map_or(0, |until| until.since(event.at).as_millis());
                let (name, signal) = (name.clone(), signal.clone());
                Resolution::Suspended(TaskWait { name, signal, for_ms: u64::try_from(for_ms).ok()? })
            }
            EventData::WaitOpened(wait) => {
                Resolution::Opened(Box::new(Opening { wait: (**wait).clone(), child: None }))
            }
            EventData::TaskWaiting { closed, .. } => Resolution::Waiting { closed: closed.clone() },
            EventData::TaskRenewed { input } => Resolution::Renewed(input.clone()),
            EventData::StepSkipped => Resolution::Skipped,
            EventData::Forked | EventData::WaitStarted { .. } => Resolution::Entered,
            // A loop that reaches the session's limit of iterations fails the session instead.
            EventData::IterationStarted { .. } | EventData::SessionFailed { .. } => {
                if !matches!(kind, NodeKind::Loop { .. }) {
                    return None;
                }
                if row.detail == StepDetail::None { Resolution::Entered } else { Resolution::Again(true) }
            }
            EventData::BranchChosen { case } => Resolution::Chosen(*case),
            EventData::MapExpanded { count } => {
                let mut items = self.items.get(&event.step?).cloned().unwrap_or_default();
                // A map that has started over has written its new list over the old one, and kept the rest of that.
                if self.tables.shard().has_level_4() {
                    items.truncate(*count as usize);
                }
                Resolution::Items(items)
            }
            _ => return None,
        })
    }

    fn failed_attempt(
        &self,
        event: &Event,
        row: &StepRow,
        failure: &Failure,
        next_at: Option<Timestamp>,
        untried: bool,
    ) -> Option<Resolution> {
        let wait_ms = next_at.map(|at| at.since(event.at).as_millis());
        let wait_ms = wait_ms.map_or(Some(0), |ms| u32::try_from(ms).ok())?;
        let retry = &self.definition.node(event.step?.node).retry;
        // Recover the random number from the delay. If none yields this delay, the provider requested it; 0
        // then reproduces it, because it yields the shortest delay of the policy.
        let random = (0..=1000).find(|n| retry.delay_ms(row.attempt.0, *n) == u64::from(wait_ms));
        let (failure, random) = (failure.clone(), random.unwrap_or(0));
        Some(Resolution::Failed { failure, random, pause: Pause { wait_ms, untried } })
    }
}
