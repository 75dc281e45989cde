//! Where children and raised budgets meet corrected workflows and large values.

use std::sync::Arc;

use ids::Digest;
use machine::{
    ChildStart, Chunk, Command, FailureClass, Outcome, Read as _, Refusal, Resolution, Resume, SessionLimits,
    SessionStatus, Split, Value, child_of, chunk_digest,
};

use crate::trees::{LEAF, ONE, PAUSING, World, session};

fn define(world: &mut World, source: &str) -> Digest {
    let definition = Arc::new(workflow::compile("w", source).unwrap());
    world.apply(Command::PutDefinition(Arc::clone(&definition)));
    definition.hash
}

/// Fails the pending step, and lets the root go on with this workflow.
fn fail_and_correct(world: &mut World, source: &str) {
    world.apply(world.fail(world.pending()[0], FailureClass::Permanent));
    let definition = define(world, source);
    assert_eq!(
        world.apply(Command::Correct { session: session(0), definition, version: 0 }).outcome,
        Outcome::Done
    );
}

#[test]
fn a_correction_keeps_what_was_granted_on_top_of_its_own_limits() {
    let mut world = World::new(PAUSING);
    world.work(LEAF);
    world.work(LEAF);
    let raise = SessionLimits { tokens: 5, steps: 1, ..SessionLimits::default() };
    world.apply(Command::Resume(Box::new(Resume {
        session: session(0),
        pause: None,
        raise,
        by: "ann".into(),
    })));
    let source = world.definitions[PAUSING].source.clone();
    for tokens in [100, 200] {
        fail_and_correct(&mut world, &source.replace("tokens: 10", &format!("tokens: {tokens}")));
        let limits = world.tables.session(session(0)).unwrap().limits;
        assert_eq!((limits.tokens, limits.steps, world.pending().len()), (tokens + 5, 3, 1));
    }
}

#[test]
fn a_child_step_starts_another_child_only_if_it_was_corrected() {
    let mut world = World::new(ONE);
    world.work(LEAF);
    for (workflow, expected) in [("w", Some(session(1))), ("other", None)] {
        let source = format!(
            "name: one\nsteps: [{{id: c, child: {{workflow: {workflow}}}}}, {{id: z, value: '1'}}]\n"
        );
        fail_and_correct(&mut world, &source);
        let child = child_of(&world.tables, session(0), world.pending()[0].step);
        assert_eq!(child.map(|(id, _)| id), expected);
        world.work(LEAF);
    }
    assert_eq!(
        [world.status(1), world.status(2)],
        [Some(SessionStatus::Failed), Some(SessionStatus::Running)]
    );
}

#[test]
fn the_input_of_a_child_counts_against_the_size_of_the_child_alone() {
    let mut world = World::new(LEAF);
    world.work(LEAF);
    let small = "name: small\nlimits: {size: 256KiB}\nsteps: [{id: c, child: {workflow: w}}]\n";
    let small = define(&mut world, small);
    let mut start = World::start(session(1), &world.definitions[LEAF], SessionLimits::default());
    start.definition = small;
    world.apply(Command::StartSession(start.into()));

    // It does not repeat itself, because equal chunks count once.
    let numbers: Vec<String> = (100_000..160_000).map(|number: u32| number.to_string()).collect();
    let split = Split::new(&[Value::from(format!("[{}]", numbers.join(",")))]);
    let mut digests = Vec::new();
    for chunk in (0..split.chunk_count()).map(|index| split.chunk(index)) {
        digests.push(chunk_digest(&chunk));
        world.apply(Command::PutChunk(Chunk::new(chunk)));
    }
    let (input, roomy) = (split.values(&digests).remove(0), world.definitions[LEAF].hash);
    let mut start_child = |definition| {
        let (workflow, input) = ("w".into(), input.clone());
        let child = ChildStart {
            budget: None,
            branch: 7,
            session: session(2),
            workflow,
            version: 0,
            definition,
            input,
            labels: Vec::new(),
        };
        world.apply(world.resolve(world.pending()[0], Resolution::Child(Box::new(child)), 0)).outcome
    };
    assert!(matches!(start_child(small), Outcome::Refused(Refusal::TooLarge { .. })));
    assert_eq!(start_child(roomy), Outcome::Done);
}
