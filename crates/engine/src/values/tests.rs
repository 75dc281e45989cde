//! Stored values are read as their expressions would give them.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use ids::{RegionId, ShardId, Timestamp};
use machine::{
    Admission, Command, Durability, Effect, Input, MemoryTables, Resolution, ResolveStep, SessionLimits,
    StartSession,
};

use super::*;

#[test]
fn stored_values_equal_evaluated_ones() {
    let source = "name: w\nsteps:\n  - {id: a, task: {queue: q, input: input}}\n  \
         - {id: b, task: {queue: q, input: steps.a.output}}\n";
    let definition = Arc::new(workflow::compile("w", source).unwrap());
    let session = SessionId::new(RegionId(0), ShardId(0), 1);
    let mut tables = MemoryTables::default();
    let mut apply = |command| {
        let now = Timestamp::from_millis(1_000);
        machine::apply(&mut tables, &Input { now, command }).effects
    };
    apply(Command::PutDefinition(Arc::clone(&definition)));
    let started = apply(Command::StartSession(Arc::new(StartSession {
        session,
        tenant: "t".into(),
        workflow: "w".into(),
        version: 0,
        definition: definition.hash,
        input: Bytes::from_static(br#"{"n":1.50,"text":"a b"}"#),
        labels: Vec::new(),
        limits: SessionLimits::default(),
        durability: Durability::Local,
        idempotency: None,
        admission: Admission::default(),
    })));
    let work = started.iter().find_map(|effect| match effect {
        Effect::Dispatch(work) => Some(*work),
        _ => None,
    });
    let work = work.unwrap();
    apply(Command::ResolveStep(ResolveStep {
        session,
        step: work.step,
        dispatch: work.dispatch,
        started_at: Timestamp::from_millis(900),
        resolution: Resolution::Completed(Bytes::from_static(b"[1,{\"of\":null}]")),
        report: None,
    }));
    let values = Values::new(&tables, session, &definition);
    let scope = ScopeId(0);
    for text in ["input", " steps.a.output "] {
        let variables: Value = serde_json::from_slice(&values.variables(scope, [text]).unwrap()).unwrap();
        let evaluated = workflow::evaluate::value(text, &variables).unwrap();
        let stored = values.stored(scope, text).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&stored).unwrap(), evaluated, "{text}");
    }
    // Parts of values, other expressions, steps without output and unknown steps need evaluation.
    for text in ["input.n", "input == null", "steps.b.output", "steps.c.output", "steps.a.status"] {
        assert_eq!(values.stored(scope, text), None, "{text}");
    }
}
