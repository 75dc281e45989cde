//! Random commands against several workflows at once, with every invariant checked after every command.

mod checks;
mod ops;
mod replay;

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

use ids::{Digest, NodeId, Position, SessionId, StartNumber, StepId, Timestamp};
use machine::{
    Admission, AlertChange, AlertState, Approval, Command, ConversationRow, Decision, Definition,
    DefinitionSearch, Durability, Effect, Failure, FailureClass, Idempotency, Input, Key, MemoryTables,
    NodeKind, Outcome, Pause, Read as _, Report, Resolution, ResolveStep, Row, SavedResult, Schedule,
    ScheduleUpdate, SessionLimits, ShardRow, SlotAction, StartSession, Tables as _, TaskWait, UncleanEnd,
    Usage, Value, Work, apply, pending_effects, read_conversation,
};
use proptest::{
    prelude::*,
    test_runner::{RngSeed, TestRunner},
};

use self::ops::{CONVERSATION, Op, admission, chunked, memory_update, op, put_chunk, reply, session};
use crate::{
    invariants::{Change, INVARIANTS},
    schedules::schedule,
};

const WORKFLOWS: [&str; 6] = [
    "name: a\nretention: 1s\nsteps:\n  - {id: x, value: '1'}\n  - {id: y, after: [], value: '1', when: 'true'}\n  \
     - {id: z, after: [x, y], value: '1', retry: {max_attempts: 2, delay: 10ms}}\n",
    "name: b\nsteps:\n  - id: m\n    map:\n      items: '[1]'\n      parallel: 2\n      on_failure: continue\n      steps:\n        \
     - {id: w, value: '1'}\n        - {id: v, value: '1', recover: {max_attempts: 2, steps: [{id: r, value: '1'}]}}\n",
    "name: c\nlimits: {iterations: 4}\nsteps:\n  - id: l\n    loop:\n      until: 'true'\n      max_iterations: 3\n      steps:\n        \
     - {id: s, wait: {signal: go, timeout: 1s}}\n        - {id: t, wait: {for: 10ms}}\n",
    "name: d\nlimits: {steps: 9, duration: 5s}\nsteps:\n  - id: f\n    fork:\n      one: [{id: p, value: '1'}, {id: q, wait: {approval: p}}]\n      \
     two: [{id: b, branch: {cases: [{when: 'true', steps: [{id: i, value: '1'}]}]}}]\n  - {id: e, value: '1'}\n",
    "name: e\nlimits: {steps: 30}\nsteps:\n  - id: a\n    retry: {max_attempts: 2, delay: 10ms}\n    agent:\n      role: r\n      \
     prompt: p\n      turns: 4\n      parallel: 2\n      tools:\n        \
     - {name: t, description: d, task: {queue: q}}\n        \
     - {name: s, description: d, steps: [{id: v, value: '1'}, {id: w, wait: {approval: v}}]}\n",
    "name: f\nsteps:\n  - id: f\n    fork: {one: [{id: p, value: '1'}], two: [{id: q, value: '1'}]}\n    \
     recover: {max_attempts: 1, steps: [{id: r, value: '1'}]}\n  - {id: z, http: {get: 'https://h.example'}}\n",
];

struct World {
    tables: MemoryTables,
    replica: MemoryTables,
    definitions: Vec<Arc<Definition>>,
    now: Timestamp,
    /// Dispatched work that is not resolved yet, by step.
    in_flight: BTreeMap<(SessionId, StepId), Work>,
    /// The unreferenced definitions that the last scan found, and its position.
    scanned: (Vec<Digest>, Position),
}

impl World {
    fn new() -> Self {
        let definitions: Vec<_> = WORKFLOWS
            .iter()
            .map(|source| Arc::new(workflow::compile("w", source).unwrap_or_else(|error| panic!("{error}"))))
            .collect();
        let (tables, replica) = (MemoryTables::default(), MemoryTables::default());
        // Shortly before a minute ends, so that ticks have something to fold.
        let now = Timestamp::from_millis(1_018_000);
        let (in_flight, scanned) = Default::default();
        let mut world = Self { tables, replica, definitions, now, in_flight, scanned };
        for definition in world.definitions.clone() {
            world.apply(Command::PutDefinition(definition));
        }
        world
    }

    fn step(&mut self, op: &Op) {
        if let Op::Advance(ms) = op {
            self.now = self.now.plus_millis(u64::from(*ms));
        }
        if let Op::Scan = op {
            self.scanned = DefinitionSearch::new(&self.tables).advance(&self.tables, 1_000).unwrap();
        }
        if let Some(command) = self.command(op) {
            self.apply(command);
        }
    }

    fn nth_work(&self, nth: usize) -> Option<Work> {
        let (pending, _) = pending_effects(&self.tables, None, 1000);
        pending.get(nth % pending.len().max(1)).copied()
    }

    fn conversation(&self) -> ConversationRow {
        read_conversation(&self.tables, "t", CONVERSATION).unwrap_or_default()
    }

    fn command(&self, op: &Op) -> Option<Command> {
        Some(match op {
            Op::Start(id, workflow, key, how) => {
                let mut start = self.start(*id, *workflow, *key);
                start.admission = admission(self.now, *how);
                Command::StartSession(start.into())
            }
            Op::Schedule(name, how, id) => Command::Schedule {
                tenant: "t".into(),
                name: name.to_string(),
                update: self.schedule_update(*name, *how, *id),
            },
            Op::Resolve { nth, how, stale } => self.resolve(self.nth_work(*nth)?, *how, *stale),
            Op::Redispatch(nth) => {
                let work = self.nth_work(*nth)?;
                Command::Redispatch(vec![(work.session, work.step)])
            }
            Op::Suspect(nth, end) => {
                let work = self.nth_work(*nth)?;
                let end = UncleanEnd { node: NodeId(1), start: StartNumber(u64::from(*end)) };
                Command::Suspect { end, steps: vec![(work.session, work.step)] }
            }
            Op::Alert(alert, change) => Command::Alert {
                name: format!("alert-{alert}"),
                change: match change {
                    0 => AlertChange::Breached { hold_ms: u64::from(*alert) * 100, value: "1".into() },
                    1 => AlertChange::Cleared,
                    _ => AlertChange::Notified { state: AlertState::Firing, since: self.now },
                },
            },
            Op::Memory(namespace, record, how) => {
                let (namespace, request) = (namespace.to_string(), u128::from(*record % 2));
                Command::Memory {
                    tenant: "t".into(),
                    namespace,
                    update: memory_update(request, *record, *how),
                }
            }
            Op::Signal(id, signal) => Command::Signal {
                session: session(*id),
                name: if signal % 2 == 0 { "go" } else { "other" }.into(),
                payload: if *signal > 5 { chunked(*signal) } else { Value::from_static(b"2") },
                id: u128::from(*signal),
            },
            Op::Approve(id, decision) => {
                let decision = match decision {
                    0 => Decision::Approve,
                    1 => Decision::Edit(Value::from_static(b"3")),
                    _ => Decision::Reject { reason: String::new() },
                };
                Command::Approve {
                    session: session(*id),
                    step: None,
                    approval: Approval { decision, by: "p".into(), approver: None, question: None },
                }
            }
            Op::Cancel(id) => Command::Cancel { session: session(*id), reason: "enough".into() },
            Op::Retry(id) => Command::Retry { session: session(*id) },
            Op::Delete(id) => Command::Delete { session: session(*id) },
            Op::Once(id, key, signal) => {
                let of = if *signal == 0 { Op::Approve(*id, 0) } else { Op::Signal(*id, *signal) };
                self.command(&of)?.once(session(*id), 1 + u64::from(*key), u64::from(*signal) << 1)
            }
            Op::Put(workflow) => Command::PutDefinition(Arc::clone(&self.definitions[*workflow])),
            Op::Chunk(number) => put_chunk(*number),
            Op::DeleteConversation { stale } => Command::DeleteConversation {
                tenant: "t".into(),
                name: CONVERSATION.into(),
                id: self.conversation().id.saturating_sub(u64::from(*stale)),
            },
            Op::Scan => return None,
            Op::Unreferenced => {
                let (definitions, at) = self.scanned.clone();
                Command::Unreferenced { definitions, at }
            }
            Op::Advance(_) => Command::FireTimers,
            Op::Tick => crate::ledger::tick(),
        })
    }

    fn start(&self, id: u8, workflow: usize, key: u8) -> StartSession {
        StartSession {
            version: 0,
            session: session(id),
            tenant: "t".into(),
            workflow: "w".into(),
            definition: self.definitions[workflow].hash,
            input: Value::from_static(b"1"),
            labels: vec![],
            limits: SessionLimits { tokens: 60, cost_microusd: 20, ..SessionLimits::default() },
            durability: Durability::Local,
            idempotency: (key > 0).then(|| Idempotency {
                lock_key: String::new(),
                key: key.to_string(),
                fingerprint: self.definitions[workflow].hash,
            }),
            admission: Admission::default(),
        }
    }

    fn schedule_update(&self, name: u8, how: u8, id: u8) -> ScheduleUpdate {
        let next = (!how.is_multiple_of(5)).then(|| self.now.plus_millis(u64::from(how) * 100));
        let overlap = how.is_multiple_of(2);
        match how {
            0 => ScheduleUpdate::Pause,
            1 => ScheduleUpdate::Resume { next },
            2 => ScheduleUpdate::Remove,
            3..6 => ScheduleUpdate::Set { schedule: Box::new(Schedule { overlap, ..schedule("a") }), next },
            _ => {
                let row = self.tables.get(&Key::Schedule("t".into(), name.to_string()));
                let slot = if let Some(Row::Schedule(row)) = row { row.next } else { None };
                let action = match how {
                    6 => SlotAction::Miss,
                    7 => SlotAction::Fail(String::new()),
                    _ => SlotAction::Start(Box::new(self.start(id, usize::from(id % 5), 0))),
                };
                ScheduleUpdate::Fire { slot: slot.unwrap_or(self.now), next, action }
            }
        }
    }

    fn resolve(&self, work: Work, how: u8, stale: bool) -> Command {
        let row = self.tables.session(work.session).unwrap();
        let definition = self.tables.definition(row.definition).unwrap();
        let fail = |class| Resolution::Failed {
            failure: Failure::new(class, "x", "x"),
            random: u16::from(how) * 3,
            pause: Pause { wait_ms: u32::from(how % 3) * 500, untried: how.is_multiple_of(5) },
        };
        let node = &definition.nodes[usize::from(work.step.node)];
        let is_first = self.tables.step(work.session, work.step).unwrap().detail == machine::StepDetail::None;
        let resolution = match how % 8 {
            0 => fail(FailureClass::Transient),
            1 => fail(FailureClass::Permanent),
            // These do not always fit the step; those that do not are refused.
            2 => Resolution::Skipped,
            3 => Resolution::Again(how > 100),
            _ => match node.kind {
                NodeKind::Task { .. } if how > 235 => Resolution::Renewed(Value::from_static(b"7")),
                NodeKind::Task { .. } if how > 180 => Resolution::Suspended(TaskWait {
                    name: how.to_string(),
                    signal: how.is_multiple_of(2).then(|| "go".into()),
                    for_ms: u64::from(how % 3) * 100,
                }),
                NodeKind::Task { .. } if how > 90 => {
                    let saved = SavedResult {
                        name: how.to_string(),
                        result: Ok(Value::from_static(b"6")),
                        part: None,
                    };
                    Resolution::Saved {
                        after: u32::from(how % 3),
                        results: vec![saved; usize::from(how % 4)],
                    }
                }
                NodeKind::Work | NodeKind::Agent { .. } if how % 8 < 6 && row.conversation().is_some() => {
                    reply(&self.conversation(), how)
                }
                NodeKind::Work if how > 200 => Resolution::Completed(chunked(how / 8)),
                NodeKind::Work | NodeKind::Memory | NodeKind::Call | NodeKind::Task { .. } => {
                    Resolution::Completed(Value::from_static(b"4"))
                }
                NodeKind::Agent { .. } if how > 60 => {
                    let calls = vec![u16::from(how % 2); usize::from(how % 5)];
                    Resolution::Called { answer: Value::from_static(b"{}"), calls }
                }
                NodeKind::Agent { .. } => Resolution::Completed(Value::from_static(b"4")),
                NodeKind::Branch { .. } => Resolution::Chosen((how > 100).then_some(0)),
                NodeKind::Map { .. } if how > 200 => Resolution::Items((0..how % 3).map(chunked).collect()),
                NodeKind::Map { .. } => {
                    Resolution::Items(vec![Value::from_static(b"5"); usize::from(how % 5)])
                }
                NodeKind::Loop { .. } if !is_first => Resolution::Again(how > 60),
                NodeKind::Loop { .. } | NodeKind::Fork { .. } | NodeKind::Wait(_) | NodeKind::Child => {
                    Resolution::Entered
                }
            },
        };
        // Only work that was actually tried has a report, and the event of its outcome records it.
        let reports = matches!(
            resolution,
            Resolution::Completed(_)
                | Resolution::Replied(_)
                | Resolution::Called { .. }
                | Resolution::Failed { pause: Pause { untried: false, .. }, .. }
        );
        Command::ResolveStep(ResolveStep {
            session: work.session,
            step: work.step,
            // An earlier fencing token, or one that was never issued.
            dispatch: ids::Dispatch(match (stale, how.is_multiple_of(2)) {
                (false, _) => work.dispatch.0,
                (true, true) => work.dispatch.0 - 1,
                (true, false) => work.dispatch.0 + 1,
            }),
            started_at: Timestamp(self.now.0 - u64::from(how)),
            resolution,
            report: (reports && how.is_multiple_of(4)).then(|| {
                Box::new(Report {
                    usage: Usage { tokens_in: 5, tokens_out: 1, cost_microusd: 2 },
                    transcript: (how > 180 && self.tables.shard().has_level_4()).then(|| chunked(how / 8)),
                    ..Report::default()
                })
            }),
        })
    }

    fn apply(&mut self, command: Command) {
        let resolved = match &command {
            // Its worker goes on with the task.
            Command::ResolveStep(ResolveStep { resolution: Resolution::Saved { .. }, .. }) => None,
            Command::ResolveStep(resolve) => Some((resolve.session, resolve.step)),
            _ => None,
        };
        for tables in [&mut self.tables, &mut self.replica] {
            let row = tables.shard();
            let position = Position(row.position.0 + 1);
            tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { position, ..row })));
        }
        let before = self.tables.clone();
        let input = Input { now: self.now, command };
        let output = apply(&mut self.tables, &input);
        assert_eq!(output, apply(&mut self.replica, &input), "replicas diverged");
        let change = Change { before: &before, input: &input, output: &output, after: &self.tables };
        for invariant in INVARIANTS {
            invariant(&change);
        }
        if let (Some(step), false) = (resolved, matches!(output.outcome, Outcome::Refused(_))) {
            self.in_flight.remove(&step);
        }
        for effect in output.effects {
            match effect {
                Effect::Dispatch(work) => drop(self.in_flight.insert((work.session, work.step), work)),
                Effect::Recall { session, step } => drop(self.in_flight.remove(&(session, step))),
                Effect::Timer { .. }
                | Effect::Appended { .. }
                | Effect::Notice { .. }
                | Effect::Moved { .. } => {}
            }
        }
        self.check();
    }
}

fn check_ops(ops: &[Op]) {
    let mut world = World::new();
    // Half of the runs use the highest feature level.
    if ops.len().is_multiple_of(2) {
        world.apply(Command::Finalize { machine_version: machine::MACHINE_VERSION });
    } else {
        // Below it, a retry restarts the steps that a recovery has replaced, as earlier releases do.
        world.definitions[5] = Arc::clone(&world.definitions[3]);
    }
    for op in ops {
        world.step(op);
    }
    for (key, row) in world.tables.iter() {
        if let (Key::Session(id), Row::Session(row)) = (key, row) {
            world.check_replay(*id, row);
        }
    }
}

/// A step that is poisoned after a deferral can be rebuilt from its events.
///
/// No event records when the work of an uncounted attempt began, so no later event may contain that time.
#[test]
fn session_poisoned_after_a_deferral_is_replayable() {
    let deferred = Op::Resolve { nth: 0, how: 40, stale: false };
    let suspected = (0..3).map(|end| Op::Suspect(0, end));
    let ops: Vec<Op> =
        [Op::Start(0, 0, 0, 9), deferred, Op::Advance(1_999)].into_iter().chain(suspected).collect();
    check_ops(&ops);
}

/// One tick ends the holder of a lock, and then lets a delayed session with an earlier place get in line.
#[test]
fn lock_is_passed_on_before_a_later_timer_of_the_same_tick() {
    let starts = [Op::Start(5, 4, 0, 15), Op::Start(3, 5, 3, 18), Op::Start(1, 3, 0, 18)];
    let failed = Op::Resolve { nth: 13, how: 185, stale: false };
    let ops: Vec<Op> = starts.into_iter().chain([failed]).chain([318, 506, 0].map(Op::Advance)).collect();
    check_ops(&ops);
}

#[test]
fn random_commands_keep_every_invariant() {
    // For a longer run, with new seeds: FUZZ_SECONDS=600 cargo test -p machine random_commands
    let seconds: Option<u64> = std::env::var("FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    let first_seed = seconds.map_or(0, |_| RandomState::new().hash_one(()) >> 1);
    let until = clock() + std::time::Duration::from_secs(seconds.unwrap_or(30));
    let mut runs = 0u64;
    while clock() < until {
        let seed = first_seed + runs;
        let mut runner = TestRunner::new(ProptestConfig {
            cases: 50,
            rng_seed: RngSeed::Fixed(seed),
            failure_persistence: None,
            ..ProptestConfig::default()
        });
        let result = runner.run(&prop::collection::vec(op(), 1..120), |ops| {
            check_ops(&ops);
            Ok(())
        });
        if let Err(error) = result {
            panic!("seed {seed}: {error}");
        }
        runs += 1;
    }
    assert!(runs > 0);
}

#[expect(clippy::disallowed_methods, reason = "only limits the duration of the test")]
fn clock() -> std::time::Instant {
    std::time::Instant::now()
}
