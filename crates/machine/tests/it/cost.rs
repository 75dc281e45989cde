//! What a command costs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ids::{RegionId, Seq, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Command, Definition, Durability, Input, MemoryTables, Outcome, Read as _, Refusal, Resolution,
    ResolveStep, SessionLimits, SessionStatus, StartSession, Value, Work, apply, pending_effects, replay,
};

pub(crate) fn session() -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), 1)
}

pub(crate) fn start(definition: &Definition) -> StartSession {
    StartSession {
        version: 0,
        session: session(),
        tenant: "t".into(),
        workflow: "w".into(),
        definition: definition.hash,
        input: Value::from_static(b"{}"),
        labels: vec![],
        limits: SessionLimits::default(),
        durability: Durability::Local,
        idempotency: None,
        admission: Admission::default(),
    }
}

pub(crate) fn resolve(Work { session, step, dispatch, .. }: Work, resolution: Resolution) -> Command {
    let started_at = Timestamp::from_millis(1);
    Command::ResolveStep(ResolveStep { session, step, dispatch, started_at, resolution, report: None })
}

pub(crate) fn run(tables: &mut MemoryTables, command: Command) {
    let output = apply(tables, &Input { now: Timestamp::from_millis(1), command });
    assert!(!matches!(output.outcome, Outcome::Refused(_)), "{:?}", output.outcome);
}

/// The number of rows that a command touches depends on the steps it makes ready, not on the length of the
/// session.
#[test]
fn step_cost_is_independent_of_session_length() {
    let steps: String = (0..10_000).map(|i| format!("  - {{id: s{i}, value: '1'}}\n")).collect();
    let definition = Arc::new(workflow::compile("w", &format!("name: long\nsteps:\n{steps}")).unwrap());
    let mut tables = MemoryTables::default();
    run(&mut tables, Command::PutDefinition(Arc::clone(&definition)));
    run(&mut tables, Command::StartSession(start(&definition).into()));
    let row_count = |tables: &MemoryTables| tables.iter().count();
    let mut added = Vec::new();
    for _ in 0..10_000 {
        let before = count_if_sampled(&added, || row_count(&tables));
        let (pending, _) = pending_effects(&tables, None, 2);
        run(&mut tables, resolve(pending[0], Resolution::Completed(Value::from_static(b"\"x\""))));
        added.push(before.map(|before| row_count(&tables) - before));
    }
    // One row for the event of the outcome and one for the next step; only the last step differs.
    let sampled: BTreeSet<usize> = added[..9_999].iter().flatten().copied().collect();
    assert_eq!(sampled, BTreeSet::from([2]), "rows added per step");
    assert_eq!(tables.session(session()).unwrap().status, SessionStatus::Completed);
}

/// Counts rows for every thousandth step only.
fn count_if_sampled(added: &[Option<usize>], count: impl Fn() -> usize) -> Option<usize> {
    added.len().is_multiple_of(1_000).then(count)
}

#[test]
fn few_events_cannot_import_too_many_rows() {
    let map =
        |n| format!("  - {{id: m{n}, after: [], map: {{items: input, steps: [{{id: a, value: item}}]}}}}\n");
    let maps: String = (0..20).map(map).collect();
    let definition = Arc::new(workflow::compile("w", &format!("name: wide\nsteps:\n{maps}")).unwrap());
    let mut tables = MemoryTables::default();
    run(&mut tables, Command::PutDefinition(Arc::clone(&definition)));
    run(&mut tables, Command::StartSession(start(&definition).into()));
    let (list, mut items) = (vec![Value::from_static(b"1"); 10_000], BTreeMap::new());
    for work in pending_effects(&tables, None, 20).0 {
        run(&mut tables, resolve(work, Resolution::Items(list.clone())));
        items.insert(work.step, list.clone());
    }
    let events: Vec<_> = (0..=20).map(|seq| tables.event(session(), Seq(seq)).unwrap()).collect();
    let refusal = |level, events| replay(&definition, level, start(&definition), events, &items).err();
    assert_eq!(
        refusal(3, &events),
        Some(Refusal::TooLarge { what: "number of rows".into(), limit: 200_000 })
    );
    assert_eq!(refusal(3, &events[..20]), None);
    assert_eq!(refusal(2, &events), None, "replicas of release 0.2 accept it");
}
