//! Schedules: each slot is fired once.

use std::sync::Arc;

use ids::{Digest, RegionId, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Command, Durability, Fired, Input, Key, MemoryTables, Outcome, Read as _, Refusal, Row,
    Schedule, ScheduleRow, ScheduleUpdate, SessionLimits, SlotAction, StartSession, apply, due_schedules,
    limits,
};

struct World {
    tables: MemoryTables,
    definition: Digest,
}

impl World {
    /// With a schedule whose next slot is at 10 s.
    fn new() -> Self {
        let source = "name: w\nsteps:\n  - {id: a, wait: {signal: go}}\n";
        let definition = Arc::new(workflow::compile("w", source).unwrap());
        let mut world = Self { tables: MemoryTables::default(), definition: definition.hash };
        world.apply(1, Command::PutDefinition(definition));
        world.update(1, ScheduleUpdate::Set { schedule: Box::new(schedule("a")), next: Some(at(10)) });
        world
    }

    fn apply(&mut self, seconds: u64, command: Command) -> Outcome {
        apply(&mut self.tables, &Input { now: at(seconds), command }).outcome
    }

    fn update(&mut self, seconds: u64, update: ScheduleUpdate) -> Outcome {
        self.apply(seconds, Command::Schedule { tenant: "t".into(), name: "n".into(), update })
    }

    /// Fires a slot, which starts the session `number` if it can.
    fn start(&mut self, now: u64, [slot, next]: [u64; 2], number: u64) -> Outcome {
        let start = StartSession {
            version: 0,
            session: id(number),
            tenant: "t".into(),
            workflow: "w".into(),
            definition: self.definition,
            input: "{}".into(),
            labels: vec![],
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        };
        self.fire(now, [slot, next], SlotAction::Start(Box::new(start)))
    }

    fn fire(&mut self, now: u64, [slot, next]: [u64; 2], action: SlotAction) -> Outcome {
        self.update(now, ScheduleUpdate::Fire { slot: at(slot), next: Some(at(next)), action })
    }

    fn row(&self) -> ScheduleRow {
        match self.tables.get(&Key::Schedule("t".into(), "n".into())) {
            Some(Row::Schedule(row)) => *row,
            other => panic!("{other:?}"),
        }
    }

    fn due(&self, seconds: u64) -> Vec<Timestamp> {
        let first = (Timestamp(0), String::new(), String::new());
        due_schedules(&self.tables, &first, at(seconds), 10).into_iter().map(|(slot, ..)| slot).collect()
    }
}

pub(crate) fn at(seconds: u64) -> Timestamp {
    Timestamp::from_millis(seconds * 1_000)
}

fn id(number: u64) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), number.into())
}

fn started(number: u64) -> Outcome {
    Outcome::Started { session: id(number), created: true }
}

pub(crate) fn schedule(cron: &str) -> Schedule {
    Schedule {
        cron: cron.into(),
        time_zone: "UTC".into(),
        workflow: "w".into(),
        input: "{}".into(),
        labels: vec![],
        limits: SessionLimits::default(),
        durability: None,
        overlap: false,
        skip_missed: false,
        max_runs: 0,
        starter: None,
    }
}

#[test]
fn each_slot_of_a_schedule_is_fired_once() {
    let mut world = World::new();
    assert_eq!((world.due(9), world.due(10)), (vec![], vec![at(10)]));
    assert_eq!(world.start(9, [10, 20], 1), Outcome::Done, "too early");
    assert_eq!(world.start(10, [10, 20], 1), started(1));
    // A running session would prevent the second one anyway.
    world.apply(10, Command::Cancel { session: id(1), reason: String::new() });
    assert_eq!(world.start(10, [10, 20], 2), Outcome::Done, "another leader was first");
    assert!(world.tables.session(id(2)).is_none());
    assert_eq!((world.row().started, world.due(20)), (1, vec![at(20)]));
}

#[test]
fn a_running_session_prevents_the_next_of_its_schedule() {
    let mut world = World::new();
    world.start(10, [10, 20], 1);
    assert_eq!(world.start(20, [20, 30], 2), Outcome::Done);
    assert_eq!(world.row().last, Some((at(20), Fired::Overlapped)));
    world.apply(21, Command::Cancel { session: id(1), reason: String::new() });
    assert_eq!(world.start(30, [30, 40], 3), started(3));
    assert_eq!((world.row().started, world.row().skipped, world.row().session), (2, 1, Some(id(3))));
    let overlapping = Schedule { overlap: true, ..schedule("a") };
    world.update(31, ScheduleUpdate::Set { schedule: Box::new(overlapping), next: Some(at(40)) });
    assert_eq!(world.start(40, [40, 50], 4), started(4));
}

#[test]
fn a_schedule_ends_after_its_runs_however_often_it_is_set() {
    let mut world = World::new();
    let set = |max_runs, next| ScheduleUpdate::Set {
        schedule: Box::new(Schedule { overlap: true, max_runs, ..schedule("a") }),
        next: Some(at(next)),
    };
    world.update(2, set(2, 10));
    assert_eq!(world.start(10, [10, 20], 1), started(1));
    world.update(11, set(2, 20));
    world.fire(20, [20, 30], SlotAction::Miss);
    assert_eq!(world.start(30, [30, 40], 2), started(2), "a skipped slot is no run");
    let ended = world.row();
    for update in [set(2, 40), ScheduleUpdate::Pause, ScheduleUpdate::Resume { next: Some(at(40)) }] {
        world.update(31, update);
    }
    assert_eq!(world.start(40, [40, 50], 3), Outcome::Done);
    assert_eq!((world.row(), world.due(99)), (ended, vec![]));
    world.update(41, set(3, 50));
    assert_eq!(world.start(50, [50, 60], 3), started(3));
    assert_eq!(world.due(99), []);
}

#[test]
fn setting_a_schedule_again_changes_nothing() {
    let mut world = World::new();
    let before = world.row();
    world.update(5, ScheduleUpdate::Set { schedule: Box::new(schedule("a")), next: Some(at(99)) });
    assert_eq!(world.row(), before);
    world.update(5, ScheduleUpdate::Set { schedule: Box::new(schedule("b")), next: Some(at(99)) });
    assert_eq!((world.due(98), world.due(99)), (vec![], vec![at(99)]));
}

#[test]
fn changing_a_schedule_neither_drops_nor_repeats_a_slot() {
    let mut world = World::new();
    let other = |workflow: &str| Schedule { workflow: workflow.into(), ..schedule("a") };
    world.update(11, ScheduleUpdate::Set { schedule: Box::new(other("x")), next: Some(at(20)) });
    assert_eq!(world.due(11), [at(10)], "it is late, but not dropped");
    assert_eq!(world.start(11, [10, 20], 1), started(1));
    // By a node whose clock is behind.
    world.update(12, ScheduleUpdate::Set { schedule: Box::new(schedule("b")), next: Some(at(10)) });
    assert_eq!((world.start(12, [10, 20], 2), world.due(20)), (Outcome::Done, vec![at(20)]));
    assert!(world.tables.session(id(2)).is_none());
}

#[test]
fn a_paused_schedule_has_no_slot() {
    let mut world = World::new();
    world.update(5, ScheduleUpdate::Pause);
    world.update(6, ScheduleUpdate::Set { schedule: Box::new(schedule("b")), next: Some(at(7)) });
    assert_eq!((world.row().paused, world.row().schedule.cron.as_str(), world.due(99)), (true, "b", vec![]));
    assert_eq!(world.start(10, [10, 20], 1), Outcome::Done);
    world.update(11, ScheduleUpdate::Resume { next: Some(at(20)) });
    world.update(11, ScheduleUpdate::Resume { next: Some(at(30)) });
    assert_eq!(world.due(99), [at(20)]);
    world.update(12, ScheduleUpdate::Remove);
    assert_eq!((world.due(99), world.update(13, ScheduleUpdate::Pause)), (vec![], Outcome::Done));
}

#[test]
fn slots_without_a_session_say_why() {
    let mut world = World::new();
    world.fire(10, [10, 20], SlotAction::Miss);
    assert_eq!(world.row().last, Some((at(10), Fired::Missed)));
    world.fire(20, [20, 30], SlotAction::Fail("no workflow".into()));
    assert_eq!(world.row().last, Some((at(20), Fired::Failed("no workflow".into()))));
    assert_eq!((world.row().started, world.row().skipped), (0, 2));
    // Refused like any start, so that the leader can store the definition first.
    world.definition = Digest([1; 32]);
    let unknown = Refusal::UnknownDefinition(world.definition);
    assert_eq!(world.start(30, [30, 40], 1), Outcome::Refused(unknown));
    assert_eq!(world.due(30), [at(30)]);
}

/// A node that does not know the time zone fails a slot, and cannot say which one is next.
#[test]
fn a_schedule_without_a_next_slot_gets_one_when_it_is_set_again() {
    let mut world = World::new();
    let action = SlotAction::Fail("unknown time zone".into());
    world.update(10, ScheduleUpdate::Fire { slot: at(10), next: None, action });
    assert_eq!((world.row().paused, world.due(99)), (false, vec![]));
    world.update(11, ScheduleUpdate::Set { schedule: Box::new(schedule("a")), next: Some(at(20)) });
    assert_eq!(world.due(99), [at(20)]);
}

#[test]
fn a_tenant_has_a_limited_number_of_schedules() {
    let mut world = World::new();
    let mut set = |tenant: &str, number: usize| {
        let update = ScheduleUpdate::Set { schedule: Box::new(schedule("a")), next: None };
        let (tenant, name) = (tenant.to_owned(), format!("{number}"));
        world.apply(1, Command::Schedule { tenant, name, update })
    };
    for number in 1..limits::SCHEDULES_MAX {
        assert_eq!(set("t", number), Outcome::Done);
    }
    assert!(matches!(set("t", 0), Outcome::Refused(Refusal::TooLarge { .. })));
    assert_eq!((set("t", 1), set("u", 0)), (Outcome::Done, Outcome::Done));
}

#[test]
fn a_session_of_another_shard_is_recorded_once() {
    let mut world = World::new();
    for _ in 0..2 {
        world.fire(10, [10, 20], SlotAction::Record(Some(id(7))));
    }
    assert_eq!((world.row().session, world.row().last), (Some(id(7)), Some((at(10), Fired::Started))));
    world.fire(20, [20, 30], SlotAction::Record(None));
    assert_eq!((world.row().session, world.row().last), (Some(id(7)), Some((at(20), Fired::Overlapped))));
    assert_eq!((world.row().started, world.row().skipped), (1, 1));
}
