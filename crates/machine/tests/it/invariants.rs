//! One pure checker per invariant, given a command, its output, and the tables before and after it.

mod queueing;

use std::collections::{BTreeMap, BTreeSet};

use ids::{NamespaceId, SessionId, StepId};
use machine::{
    Command, Definition, Effect, EventData, Input, Key, MemoryTables, Outcome, Output, Read as _, Refusal,
    Row, SessionRow, SessionStatus, StepDetail, StepRow, StepStatus, TimerKind,
};

use crate::ledger;

/// A command and what it did.
pub(crate) struct Change<'a> {
    pub(crate) before: &'a MemoryTables,
    pub(crate) input: &'a Input,
    pub(crate) output: &'a Output,
    pub(crate) after: &'a MemoryTables,
}

/// All invariants.
pub(crate) const INVARIANTS: [fn(&Change<'_>); 24] = [
    ledger::the_ledger_counts_what_the_events_say,
    ledger::cells_calls_and_spend_agree,
    ledger::clocks_run_while_there_is_work,
    refused_commands_change_nothing,
    ended_steps_do_not_change,
    outcomes_require_the_current_fencing_token,
    fencing_tokens_are_never_reused,
    attempts_are_bounded,
    no_step_starts_beyond_a_session_limit,
    idempotency_key_identifies_one_request,
    ended_sessions_do_not_change,
    each_ended_session_has_one_retention_timer,
    sessions_count_their_pending_steps,
    referenced_definitions_exist,
    namespaces_match_their_records,
    queueing::locks_match_their_sessions,
    queueing::a_turn_has_its_conversation_while_it_works,
    queueing::the_first_in_line_goes_first,
    queueing::no_lock_is_taken_beyond_its_limit,
    queueing::a_replacement_cancels_its_predecessor,
    queueing::the_slots_of_schedules_are_indexed,
    queueing::slots_fire_once_and_in_order,
    queueing::a_part_has_one_result,
    queueing::no_step_sleeps_through_its_signal,
];

impl Change<'_> {
    fn refusal(&self) -> Option<&Refusal> {
        match &self.output.outcome {
            Outcome::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }

    /// The current steps, each with its row from before the command.
    fn steps(&self) -> impl Iterator<Item = (SessionId, StepId, Option<StepRow>, &StepRow)> {
        self.after.iter().filter_map(|(key, row)| match (key, row) {
            (Key::Step(session, step), Row::Step(row)) => {
                Some((*session, *step, self.before.step(*session, *step), row.as_ref()))
            }
            _ => None,
        })
    }

    /// Sessions that existed before the command and still exist.
    fn sessions(&self) -> impl Iterator<Item = (SessionId, std::sync::Arc<SessionRow>, &SessionRow)> {
        self.after.iter().filter_map(|(key, row)| match (key, row) {
            (Key::Session(session), Row::Session(row)) => {
                Some((*session, self.before.session(*session)?, row.as_ref()))
            }
            _ => None,
        })
    }

    fn definition(&self, session: SessionId) -> std::sync::Arc<Definition> {
        self.after.definition(self.after.session(session).unwrap().definition).unwrap()
    }

    /// Whether this command has given out work that an earlier one had held back.
    fn releases(&self, work: &machine::Work) -> bool {
        let is_ready = |row: StepRow| row.status == StepStatus::Ready;
        self.before.step(work.session, work.step).is_some_and(is_ready)
            && matches!(self.before.get(&Key::Pending(work.session, work.step)), Some(Row::Pending(row)) if !row.work)
    }

    /// Whether this command imported the session.
    fn is_imported(&self, session: SessionId) -> bool {
        matches!(&self.input.command, Command::ImportSession { session: new, .. } if *new == session)
    }
}

/// A namespace counts its records, and the changes that it remembers are the last ones of existing records and those
/// that removed one.
fn namespaces_match_their_records(change: &Change<'_>) {
    let after = change.after;
    for (key, row) in after.iter() {
        let (Key::NamespaceName(..), Row::NamespaceName(id)) = (key, row) else { continue };
        let Some(Row::Namespace(namespace)) = after.get(&Key::Namespace(*id)) else { panic!("no {id:?}") };
        let next = NamespaceId(id.0 + 1);
        let (from, to) = (Key::Memory(*id, String::new()), Key::Memory(next, String::new()));
        let records = after.scan(&from, &to, usize::MAX);
        let (mut bytes, mut changes) = (0, BTreeMap::new());
        for (key, row) in &records {
            let (Key::Memory(_, key), Row::Memory(row)) = (key, row) else { panic!("{key:?}: {row:?}") };
            bytes += key.len() + row.content.len() + row.metadata.len();
            changes.insert(row.change, key.clone());
        }
        assert_eq!((namespace.records, namespace.bytes), (records.len() as u64, bytes as u64), "{id:?}");
        for (key, row) in after.scan(&Key::MemoryChange(*id, 0), &Key::MemoryChange(next, 0), usize::MAX) {
            let (Key::MemoryChange(_, number), Row::MemoryChange(row)) = (key, row) else { continue };
            assert!(number <= namespace.change);
            if row.removed {
                assert!(number > namespace.forgotten, "change {number} of {id:?} counts as forgotten");
            } else {
                assert_eq!(changes.remove(&number), Some(row.key), "change {number} of {id:?}");
            }
        }
        assert!(changes.is_empty(), "records of {id:?} without a change: {changes:?}");
    }
}

fn refused_commands_change_nothing(change: &Change<'_>) {
    if change.refusal().is_some() {
        assert!(change.before.iter().eq(change.after.iter()), "refused {:?} changed a row", change.input);
        assert!(change.output.effects.is_empty(), "refused {:?} has effects", change.input);
    }
}

/// A completed or skipped step does not change until its session is swept, and its completion is recorded
/// once.
fn ended_steps_do_not_change(change: &Change<'_>) {
    for (session, step, before, after) in change.steps() {
        let Some(before) = before else { continue };
        if matches!(before.status, StepStatus::Completed | StepStatus::Skipped) {
            assert_eq!(before, *after, "{session} {step} changed after it ended");
        }
    }
    let new = change.after.iter().filter(|(key, _)| change.before.get(key).is_none());
    for (key, row) in new {
        let (Key::Event(session, _), Row::Event(event, _)) = (key, row) else { continue };
        if let (EventData::StepCompleted { .. }, Some(step)) = (&event.data, event.step) {
            let before = change.before.step(*session, step).map(|row| row.status);
            assert_ne!(before, Some(StepStatus::Completed), "{session} {step} completed twice");
        }
    }
}

/// An outcome is accepted only with the current fencing token and otherwise refused as stale.
fn outcomes_require_the_current_fencing_token(change: &Change<'_>) {
    let Command::ResolveStep(resolve) = &change.input.command else { return };
    let row = change.before.step(resolve.session, resolve.step);
    let current = row.filter(|row| row.status == StepStatus::Ready).map(|row| row.dispatch);
    match change.refusal() {
        None => assert_eq!(current, Some(resolve.dispatch), "accepted {resolve:?}"),
        Some(Refusal::Stale { .. }) => {
            assert_ne!(current, Some(resolve.dispatch), "refused {resolve:?}")
        }
        Some(_) => {}
    }
}

/// Fencing tokens never decrease, and all dispatched work has a new one.
fn fencing_tokens_are_never_reused(change: &Change<'_>) {
    for (session, step, before, after) in change.steps() {
        assert!(
            before.is_none_or(|before| before.dispatch <= after.dispatch),
            "token of {session} {step} decreased"
        );
    }
    for effect in &change.output.effects {
        let Effect::Dispatch(work) = effect else { continue };
        // A step that ended in the same command may no longer have a row.
        let Some(after) = change.after.step(work.session, work.step) else { continue };
        assert!(work.dispatch <= after.dispatch, "{work:?} is ahead of {after:?}");
        if let Some(before) = change.before.step(work.session, work.step) {
            let was_dispatched =
                matches!(before.status, StepStatus::Ready | StepStatus::Failed | StepStatus::Canceled);
            assert!(
                !was_dispatched || change.releases(work) || work.dispatch > before.dispatch,
                "{work:?} reuses a token: {before:?}"
            );
        }
    }
}

/// Attempts grow one by one; attempts, recoveries, iterations and turns stay within the limits of the
/// workflow.
fn attempts_are_bounded(change: &Change<'_>) {
    for (session, step, before, after) in change.steps() {
        let definition = change.definition(session);
        let node = &definition.nodes[usize::from(step.node)];
        assert!(
            after.attempt.0 >= 1 && after.attempt.0 <= node.retry.attempts_max,
            "{session} {step}: {after:?}"
        );
        if let Some(before) = before {
            let next = after.attempt.0 <= before.attempt.0 + 1;
            assert!(next, "{session} {step} skipped an attempt: {before:?} {after:?}");
        }
        match (after.detail, &node.kind) {
            (StepDetail::Recovery { recovery, .. }, _) => {
                let max = node.recover.map_or(0, |recover| recover.attempts_max);
                assert!(recovery <= max, "{session} {step} in recovery {recovery} of {max}");
            }
            (StepDetail::Iteration { iteration, .. }, machine::NodeKind::Loop { iterations_max, .. }) => {
                assert!(iteration <= *iterations_max, "{session} {step} in iteration {iteration}");
            }
            (
                StepDetail::Turn { turn, count, started, open, .. },
                machine::NodeKind::Agent { turns_max, parallel, .. },
            ) => {
                // The last turn can only answer, not call tools.
                assert!(turn < *turns_max, "{session} {step} in turn {turn}");
                assert!(
                    open <= *parallel && open <= started && started <= count,
                    "{session} {step}: {after:?}"
                );
            }
            _ => {}
        }
    }
}

/// A session that has reached a limit dispatches no new steps. (Work already in flight may still exceed the
/// limit.)
fn no_step_starts_beyond_a_session_limit(change: &Change<'_>) {
    for effect in &change.output.effects {
        let Effect::Dispatch(work) = effect else { continue };
        let row = change.after.session(work.session).unwrap();
        let (usage, limits) = (row.usage, row.limits);
        assert!(limits.steps == 0 || usage.steps <= limits.steps, "{work:?} exceeds a limit: {row:?}");
        assert!(
            limits.iterations == 0 || usage.iterations <= limits.iterations,
            "{work:?} exceeds a limit: {row:?}"
        );
        // Work re-sent by a new leader and retries requested by a client are not new steps.
        let is_repeated = matches!(
            change.input.command,
            Command::Redispatch(_) | Command::GiveBack(_) | Command::Retry { .. }
        );
        if is_repeated || change.is_imported(work.session) {
            continue;
        }
        let tokens = usage.models.tokens_in + usage.models.tokens_out;
        assert!(limits.tokens == 0 || tokens < limits.tokens, "{work:?} exceeds a limit: {row:?}");
        let cost = usage.models.cost_microusd;
        assert!(
            limits.cost_microusd == 0 || cost < limits.cost_microusd,
            "{work:?} exceeds a limit: {row:?}"
        );
        // Its timer may come after the one that has freed its conversation, and then recalls the work.
        if change.releases(work) {
            continue;
        }
        let deadline = row.began_at().plus_millis(limits.duration_ms);
        assert!(limits.duration_ms == 0 || change.input.now < deadline, "{work:?} exceeds a limit: {row:?}");
    }
}

/// A used idempotency key returns its session for the same request, and is refused for a different one.
fn idempotency_key_identifies_one_request(change: &Change<'_>) {
    let Command::StartSession(start) = &change.input.command else { return };
    let Some(idempotency) = &start.idempotency else { return };
    let key = Key::Idempotency(start.tenant.clone(), idempotency.lock_key.clone(), idempotency.key.clone());
    match (change.before.get(&key), &change.output.outcome) {
        (Some(Row::Idempotency(used)), outcome) if used.fingerprint == idempotency.fingerprint => {
            assert_eq!(*outcome, Outcome::Started { session: used.session, created: false });
            assert!(change.before.iter().eq(change.after.iter()), "a repeated request changed a row");
        }
        (Some(Row::Idempotency(used)), outcome) => {
            assert_eq!(*outcome, Outcome::Refused(Refusal::KeyReused(used.session)));
        }
        (_, Outcome::Started { session, created: true }) => {
            let used = change.after.get(&key);
            assert!(matches!(&used, Some(Row::Idempotency(used)) if used.session == *session), "{used:?}");
        }
        _ => {}
    }
}

/// An ended session does not change, unless it failed and is retried.
fn ended_sessions_do_not_change(change: &Change<'_>) {
    for (session, before, after) in change.sessions() {
        if !before.status.is_ended() || *before == *after {
            continue;
        }
        let retried = matches!(&change.input.command, Command::Retry { session: of } if *of == session);
        assert!(retried && before.status == SessionStatus::Failed, "{before:?} became {after:?}");
    }
}

/// A session counts its pending steps. If the count is zero, the machine skips the scan for them.
fn sessions_count_their_pending_steps(change: &Change<'_>) {
    for (key, row) in change.after.iter() {
        let (Key::Session(id), Row::Session(row)) = (key, row) else { continue };
        let (from, to) = (StepId::default(), StepId::default());
        let pending =
            change.after.scan(&Key::Pending(*id, from), &Key::Pending(id.successor(), to), usize::MAX);
        assert_eq!(pending.len(), (row.active + row.waiting) as usize, "pending steps of {id}");
    }
}

/// A definition is removed, or marked for removal, only while nothing references it.
fn referenced_definitions_exist(change: &Change<'_>) {
    let mut referenced = BTreeSet::new();
    for (_, row) in change.after.iter() {
        match row {
            Row::Session(row) => referenced.insert(row.definition),
            Row::Workflow(row) => referenced.insert(row.definition),
            _ => false,
        };
    }
    for definition in referenced {
        assert!(change.after.definition(definition).is_some(), "{definition} is referenced, but was removed");
    }
    let is_new = |key: &Key| change.after.get(key).is_some() && change.before.get(key).is_none();
    for (key, _) in change.after.iter().filter(|(key, _)| is_new(key)) {
        if let (Key::Session(_), Row::Session(row)) = (key, change.after.get(key).unwrap()) {
            let mark = change.after.get(&Key::Unreferenced(row.definition));
            assert_eq!(mark, None, "{} is referenced, but still marked", row.definition);
        }
    }
}

fn each_ended_session_has_one_retention_timer(change: &Change<'_>) {
    let (mut ended, mut timers) = (Vec::new(), Vec::new());
    for (key, row) in change.after.iter() {
        match (key, row) {
            (Key::Session(id), Row::Session(row)) if row.status.is_ended() => ended.push(id),
            (Key::Timer(_, id, TimerKind::Retention), _) => timers.push(id),
            _ => {}
        }
    }
    timers.sort();
    assert_eq!(timers, ended);
}
