//! Children and budgets that pause: random commands against trees, with their invariants checked after each.

use std::{collections::BTreeSet, sync::Arc};

use ids::{RegionId, Seq, SessionId, ShardId, Timestamp};
use machine::{
    Admission, ChildStart, Command, Definition, Durability, Effect, Event, EventData, Failure, FailureClass,
    History, InboxEntry, Input, Key, MemoryTables, NodeKind, Outcome, Output, Pause, PauseReason, Read as _,
    Refusal, Report, Resolution, ResolveStep, Resume, Row, SessionLimits, SessionRow, SessionStatus,
    SessionUsage, StartSession, StepStatus, Usage, Value, Work, apply, child_of, limits, pending_effects,
    replay,
};
use proptest::prelude::*;

use crate::{
    invariants::Change,
    ledger,
    spend::{spend_only_grows_in_a_month, the_index_is_what_waits_for_the_tenant},
    stages::{check_stages_equal_one_command, history},
    task_waits::{only_waiting_tasks_listen, questions},
    tenants::check_tallies,
};

const WORKFLOWS: [&str; 8] = [
    "name: a\nlimits: {tokens: 30, duration: 6s, on_exceeded: pause, decide_within: 5s}\nsteps:\n  \
     - {id: m, map: {items: '[1]', parallel: 2, steps: [{id: c, child: {workflow: w}, timeout: 3s}]}}\n  \
     - {id: z, value: '1'}\n",
    "name: b\nlimits: {tokens: 40, steps: 12, on_exceeded: stop}\nsteps:\n  \
     - {id: c, child: {workflow: w}, retry: {max_attempts: 2, delay: 10ms}}\n  \
     - {id: d, after: [], child: {workflow: w}, recover: {max_attempts: 1, steps: [{id: r, value: '1'}]}}\n",
    "name: c\nlimits: {tokens: 10, steps: 2, on_exceeded: pause}\nsteps:\n  - {id: x, value: '1'}\n  \
     - {id: y, value: '1'}\n  - {id: z, value: '1'}\n",
    "name: d\nlimits: {duration: 4s}\nsteps:\n  \
     - {id: f, fork: {one: [{id: p, value: '1'}], two: [{id: q, value: '1'}]}}\n",
    "name: leaf\nretention: 1h\nsteps: [{id: x, value: '1'}]\n",
    "name: one\nsteps: [{id: c, child: {workflow: w}}]\n",
    "name: wide\nsteps:\n  - id: m\n    map:\n      items: '[1]'\n      parallel: 2\n      steps:\n        \
     - {id: n, map: {items: '[1]', parallel: 256, steps: [{id: c, child: {workflow: w}}]}}\n",
    "name: tasks\nlimits: {tokens: 60, on_exceeded: pause}\nretry: {max_attempts: 2, delay: 10ms}\nsteps:\n  \
     - {id: a, task: {queue: q}}\n  \
     - {id: b, after: [], task: {queue: q}, recover: {max_attempts: 1, steps: [{id: r, value: '1'}]}}\n",
];
pub(crate) const PAUSING: usize = 2;
pub(crate) const LEAF: usize = 4;
pub(crate) const ONE: usize = 5;
const WIDE: usize = 6;
pub(crate) const TASKS: usize = 7;

pub(crate) fn session(number: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), number)
}

pub(crate) fn sessions(tables: &MemoryTables) -> impl Iterator<Item = (SessionId, &SessionRow)> {
    tables.iter().filter_map(|row| match row {
        (Key::Session(id), Row::Session(row)) => Some((*id, &**row)),
        _ => None,
    })
}

fn events(tables: &MemoryTables, id: SessionId) -> Vec<Event> {
    (0..).map_while(|seq| tables.event(id, Seq(seq))).collect()
}

type Sessions = Vec<(SessionId, Arc<SessionRow>)>;

/// The sessions that bound each piece of new work: its own, and those `above` that.
fn bounding(change: &Change<'_>, above: impl Fn(&SessionRow) -> Sessions) -> Sessions {
    let mut all = Vec::new();
    for effect in &change.output.effects {
        let Effect::Dispatch(work) = effect else { continue };
        // Reading the output of a child, or going on with one, spends nothing.
        if change.after.step(work.session, work.step).unwrap().detail.child().is_none() {
            let row = change.after.session(work.session).unwrap();
            all.extend(above(&row));
            all.push((work.session, row));
        }
    }
    all
}

/// A child runs exactly as long as a step of its parent waits for it, unless it was retried by itself.
fn a_child_ends_before_or_with_its_parent(change: &Change<'_>) {
    for (id, row) in sessions(change.after) {
        let Some(parent) = row.parent() else { continue };
        let step = change.after.step(parent.session, parent.step).unwrap();
        if matches!(step.status, StepStatus::Ready | StepStatus::Backoff)
            && step.waits.iter().any(|wait| wait.awaited_child() == Some(id))
        {
            // A task learns of the end when it waits again.
            continue;
        }
        let is_named =
            step.waits.iter().any(|wait| wait.awaited_child() == Some(id)) || step.detail.child() == Some(id);
        let is_awaited = step.status == StepStatus::Waiting && is_named;
        let is_independent = row.tree.as_ref().is_some_and(|tree| tree.is_independent);
        assert_eq!(is_awaited, !row.status.is_ended() && !is_independent, "{id}: {step:?}");
    }
}

fn a_budget_covers_the_tree(change: &Change<'_>) {
    for (id, row) in sessions(change.after) {
        let children =
            sessions(change.after).filter(|(_, child)| child.parent().is_some_and(|of| of.session == id));
        let below =
            children.map(|(_, child)| child.total_usage()).fold(SessionUsage::default(), SessionUsage::plus);
        assert_eq!(row.total_usage(), row.usage.plus(below), "{id}");
    }
    for (id, row) in bounding(change, |row| row.ancestors(change.after)) {
        let tokens = row.total_usage().models.tokens_in;
        assert!(row.limits.tokens == 0 || tokens < row.limits.tokens, "work below {id}: {row:?}");
    }
}

fn a_paused_session_gives_out_nothing(change: &Change<'_>) {
    for (id, row) in bounding(change, |row| row.superiors(change.after)) {
        let before = change.before.session(id).and_then(|row| row.paused().cloned());
        assert!(before.is_none() || before.as_ref() != row.paused(), "work below {id}: {row:?}");
    }
}

fn only_paused_sessions_hold_work_back(change: &Change<'_>) {
    for row in change.after.iter() {
        let (&Key::Pending(id, step), Row::Pending(pending)) = row else { continue };
        let is_held = !pending.work && change.after.step(id, step).unwrap().status == StepStatus::Ready;
        assert!(!is_held || change.after.session(id).unwrap().paused().is_some(), "{id} {step} is stuck");
    }
}

/// Each resumption ends a pause or follows a failure at a limit, and a limit is what it was at the start plus what each
/// of them has added.
fn a_resume_counts_once(change: &Change<'_>) {
    for (id, row) in sessions(change.after) {
        let (mut tokens, mut is_paused) =
            (change.after.definition(row.definition).unwrap().limits.tokens, false);
        let mut is_at_limit = false;
        for event in events(change.after, id) {
            let was_at_limit = is_at_limit;
            is_at_limit = matches!(&event.data, EventData::SessionFailed { failure }
                if failure.class == FailureClass::Limit);
            match event.data {
                EventData::SessionPaused { .. } => assert!(!std::mem::replace(&mut is_paused, true), "{id}"),
                EventData::SessionResumed { raise, .. } => {
                    assert!(std::mem::take(&mut is_paused) || was_at_limit, "{id}");
                    tokens += if tokens == 0 { 0 } else { raise.tokens };
                }
                data => is_paused &= !data.ends_session(),
            }
        }
        assert_eq!((row.limits.tokens, row.paused().is_some()), (tokens, is_paused), "{id}");
    }
}

fn the_inbox_is_what_waits(change: &Change<'_>) {
    let waiting = sessions(change.after).filter_map(|(session, row)| {
        let since = row.paused().filter(|paused| !paused.reason.is_inherited())?.since;
        Some(InboxEntry { since, session, step: InboxEntry::PAUSE })
    });
    let listed = machine::inbox(change.after, "t", None, 1_000);
    assert_eq!(BTreeSet::from_iter(listed), waiting.chain(questions(change.after)).collect());
}

fn refused_commands_change_nothing(change: &Change<'_>) {
    if let Outcome::Refused(refusal) = &change.output.outcome {
        assert!(change.before.iter().eq(change.after.iter()), "{refusal:?} of {:?}", change.input);
    }
}

const INVARIANTS: [fn(&Change<'_>); 13] = [
    ledger::the_ledger_counts_what_the_events_say,
    ledger::cells_calls_and_spend_agree,
    ledger::clocks_run_while_there_is_work,
    only_waiting_tasks_listen,
    spend_only_grows_in_a_month,
    the_index_is_what_waits_for_the_tenant,
    a_child_ends_before_or_with_its_parent,
    a_budget_covers_the_tree,
    a_paused_session_gives_out_nothing,
    only_paused_sessions_hold_work_back,
    a_resume_counts_once,
    the_inbox_is_what_waits,
    refused_commands_change_nothing,
];

pub(crate) struct World {
    pub(crate) tables: MemoryTables,
    pub(crate) definitions: Vec<Arc<Definition>>,
    pub(crate) now: Timestamp,
    /// Number of sessions so far. The first is the root.
    pub(crate) count: u128,
}

impl World {
    pub(crate) fn new(root: usize) -> Self {
        let definitions = WORKFLOWS.map(|source| Arc::new(workflow::compile("w", source).unwrap())).to_vec();
        let mut world = Self {
            tables: MemoryTables::default(),
            definitions,
            now: Timestamp::from_millis(1_000),
            count: 1,
        };
        world.apply(Command::Finalize { machine_version: machine::MACHINE_VERSION });
        for definition in world.definitions.clone() {
            world.apply(Command::PutDefinition(definition));
        }
        let start = Self::start(session(0), &world.definitions[root], SessionLimits::default());
        world.apply(Command::StartSession(start.into()));
        world
    }

    pub(crate) fn start(session: SessionId, definition: &Definition, limits: SessionLimits) -> StartSession {
        StartSession {
            version: 0,
            session,
            tenant: "t".into(),
            workflow: "w".into(),
            definition: definition.hash,
            input: Value::from_static(b"1"),
            labels: Vec::new(),
            limits,
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> Output {
        apply(&mut self.tables, &Input { now: self.now, command })
    }

    pub(crate) fn pending(&self) -> Vec<Work> {
        pending_effects(&self.tables, None, 10_000).0
    }

    pub(crate) fn status(&self, number: u128) -> Option<SessionStatus> {
        self.tables.session(session(number)).map(|row| row.status)
    }

    pub(crate) fn resolve(&self, work: Work, resolution: Resolution, tokens_in: u64) -> Command {
        let Work { session, step, dispatch, .. } = work;
        let usage = Usage { tokens_in, ..Usage::default() };
        let report = (tokens_in > 0).then(|| Box::new(Report { usage, ..Report::default() }));
        Command::ResolveStep(ResolveStep {
            session,
            step,
            dispatch,
            started_at: self.now,
            resolution,
            report,
        })
    }

    /// What a leader makes of work. A map gets this many items, and a new child this workflow.
    fn succeed(&mut self, work: Work, items: usize, workflow: usize) -> Command {
        let definition =
            self.tables.definition(self.tables.session(work.session).unwrap().definition).unwrap();
        let child = child_of(&self.tables, work.session, work.step).map(|(_, row)| row.status);
        let output = Value::from_static(b"4");
        let (resolution, tokens) = match (&definition.nodes[usize::from(work.step.node)].kind, child) {
            (NodeKind::Map { .. }, _) => (Resolution::Items(vec![output; items]), 0),
            (NodeKind::Child, Some(SessionStatus::Completed)) => (Resolution::Completed(output), 0),
            (NodeKind::Child, Some(_)) => (Resolution::Entered, 0),
            (NodeKind::Child, None) => {
                let child = ChildStart {
                    budget: None,
                    version: 0,
                    branch: 7,
                    session: session(self.count),
                    workflow: "w".into(),
                    definition: self.definitions[workflow].hash,
                    input: Value::from_static(b"1"),
                    labels: Vec::new(),
                };
                self.count += 1;
                (Resolution::Child(Box::new(child)), 0)
            }
            _ => (Resolution::Completed(output), 6),
        };
        self.resolve(work, resolution, tokens)
    }

    /// Does the first pending work.
    pub(crate) fn work(&mut self, workflow: usize) -> Outcome {
        let command = self.succeed(self.pending()[0], 0, workflow);
        self.apply(command).outcome
    }

    pub(crate) fn fail(&self, work: Work, class: FailureClass) -> Command {
        let failure = Failure::new(class, "x", "x");
        self.resolve(work, Resolution::Failed { failure, random: 7, pause: Pause::default() }, 0)
    }

    fn command(&mut self, (kind, nth, how): (u8, u8, u8)) -> Option<Command> {
        let (pending, session) = (self.pending(), session(u128::from(nth) % self.count));
        let work = pending.get(usize::from(nth) % pending.len().max(1)).copied();
        Some(match kind {
            0 => Command::Cancel { session, reason: "enough".into() },
            1 | 2 => Command::Retry { session: if kind == 1 { session } else { self::session(0) } },
            3 => {
                let code = if how % 2 == 0 { "month" } else { PauseReason::TENANT_COST };
                Command::Pause { session, reason: PauseReason { code: code.into(), limit: 1, spent: 2 } }
            }
            4..9 => {
                let (steps, tokens) = (u32::from(how % 3), u64::from(how % 20));
                let raise = SessionLimits { steps, tokens, duration_ms: 2_000, ..SessionLimits::default() };
                Command::Resume(Box::new(Resume { session, pause: None, raise, by: "ann".into() }))
            }
            9 | 10 => {
                self.now = self.now.plus_millis(u64::from(how) * 8);
                Command::FireTimers
            }
            11 => Command::Redispatch(vec![(work?.session, work?.step)]),
            12 => self.fail(work?, FailureClass::Transient),
            13 => self.fail(work?, FailureClass::Permanent),
            14 => Command::ResumeTenant { tenant: "t".into() },
            15 => Command::Tally,
            16..37 if self.is_task(work?) => self.task_command(work?, kind, how)?,
            40.. => self.answer(session, how)?,
            _ => self.succeed(work?, 3, usize::from(how) % 6),
        })
    }

    pub(crate) fn history(&self, origin: SessionId) -> History {
        history(&self.tables, origin)
    }

    /// Each session follows from its own events, whatever its relatives did.
    pub(crate) fn check_replays(&self) {
        for (id, row) in sessions(&self.tables) {
            let History { limits, events, items, .. } = self.history(id);
            let definition = self.tables.definition(row.definition).unwrap();
            assert_eq!(limits, definition.limits, "{id}");
            let start = Self::start(session(9_999), &definition, limits);
            let replayed = replay(&definition, machine::MACHINE_VERSION, start, &events, &items);
            let replayed = replayed.unwrap_or_else(|refusal| panic!("{refusal:?} of {id}: {events:#?}"));
            let copies: Vec<_> = sessions(&replayed).map(|(_, copy)| (copy.head, copy.limits)).collect();
            assert_eq!(copies, [(row.head, row.limits)], "{id}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_commands_keep_the_invariants_of_trees(
        root in prop::sample::select(&[0, 1, TASKS, TASKS][..]),
        ops in prop::collection::vec((0u8..44, any::<u8>(), any::<u8>()), 1..100),
    ) {
        let mut world = World::new(root);
        for op in ops {
            let Some(command) = world.command(op) else { continue };
            let (before, input) = (world.tables.clone(), Input { now: world.now, command });
            let output = apply(&mut world.tables, &input);
            for invariant in INVARIANTS {
                invariant(&Change { before: &before, input: &input, output: &output, after: &world.tables });
            }
            check_tallies(&world.tables);
        }
        world.check_replays();
        for (id, _) in sessions(&world.tables).take(2) {
            check_stages_equal_one_command(&world.tables, world.now, &world.history(id));
        }
    }
}

#[test]
fn a_wide_tree_is_canceled_in_steps() {
    let mut world = World::new(WIDE);
    for items in [2, 256, 256] {
        let is_map = |work: &Work| work.step.node < 2;
        let command = world.succeed(world.pending().into_iter().find(is_map).unwrap(), items, LEAF);
        world.apply(command);
    }
    for work in world.pending() {
        let command = world.succeed(work, 0, LEAF);
        world.apply(command);
    }
    let running = |world: &World| sessions(&world.tables).filter(|(_, row)| !row.status.is_ended()).count();
    assert_eq!(running(&world), 513);
    world.apply(Command::Cancel { session: session(0), reason: String::new() });
    assert_eq!(running(&world), 512 - limits::NOTICES_PER_COMMAND);
    for _ in 0..4 {
        world.apply(Command::FireTimers);
    }
    assert_eq!((running(&world), world.pending().len()), (0, 0));
}

#[test]
fn children_are_nested_at_most_eight_deep() {
    let mut world = World::new(ONE);
    for _ in 0..limits::CHILD_DEPTH_MAX {
        assert_eq!(world.work(ONE), Outcome::Done);
    }
    assert!(matches!(world.work(ONE), Outcome::Refused(Refusal::TooLarge { limit: 8, .. })));
}

#[test]
fn a_failed_child_is_kept_for_the_retry_of_its_parent() {
    let mut world = World::new(ONE);
    world.work(LEAF);
    world.apply(world.fail(world.pending()[0], FailureClass::Permanent));
    world.now = world.now.plus_millis(2 * 3_600_000);
    world.apply(Command::FireTimers);
    for command in [Command::Delete { session: session(1) }, Command::Retry { session: session(1) }] {
        assert_eq!(world.apply(command).outcome, Outcome::Refused(Refusal::HasParent(session(0))));
    }
    world.apply(Command::Retry { session: session(0) });
    world.work(LEAF);
    world.work(LEAF);
    assert_eq!((world.status(0), world.count), (Some(SessionStatus::Completed), 2));
    world.now = world.now.plus_millis(2 * 3_600_000);
    world.apply(Command::FireTimers);
    assert_eq!(world.status(1), None);
}

#[test]
fn a_copy_starts_only_the_children_that_had_not_finished() {
    let mut world = World::new(ONE);
    let import = |world: &mut World, number| {
        let (history, tenant) = (Arc::new(world.history(session(0))), "t".into());
        let (session, durability) = (session(number), Durability::Local);
        world.apply(Command::ImportSession { session, tenant, history, durability, version: 0 });
    };
    world.work(LEAF);
    import(&mut world, 50);
    world.work(LEAF);
    import(&mut world, 51);
    assert_eq!([world.status(0), world.status(51)], [Some(SessionStatus::Completed); 2]);
    assert_eq!(world.pending().iter().map(|work| work.session).collect::<Vec<_>>(), [session(50)]);
    world.work(LEAF);
    world.work(LEAF);
    assert_eq!((world.status(50), world.count), (Some(SessionStatus::Completed), 3));
    world.check_replays();
}
