//! Trials, which are never in the inbox, and scores.

use std::sync::Arc;

use machine::{
    Command, Finding, NewWait, Opening, Outcome, Read as _, Resolution, Review, ReviewUpdate, Score,
    SessionLimits, SessionStatus, Trial, WaitKind, Work, limits,
};

use crate::trees::{LEAF, PAUSING, TASKS, World, session};

/// A session that has completed, and a trial of it with this workflow.
fn with_trial(workflow: usize) -> World {
    let mut world = World::new(LEAF);
    world.work(LEAF);
    let mut start = World::start(session(1), &world.definitions[workflow], SessionLimits::default());
    start.admission.trial = Some(Arc::new(Trial { original: session(0), ..Trial::default() }));
    assert!(matches!(world.apply(Command::StartSession(start.into())).outcome, Outcome::Started { .. }));
    world
}

fn review(world: &World, number: u128) -> Arc<Review> {
    world.tables.session(session(number)).unwrap().review.clone().unwrap()
}

fn update(world: &mut World, update: ReviewUpdate) -> Outcome {
    world.apply(Command::Review { session: session(1), update: Box::new(update) }).outcome
}

#[test]
fn a_trial_fails_where_another_session_would_pause() {
    let mut world = with_trial(PAUSING);
    while !world.pending().is_empty() {
        world.work(LEAF);
    }
    assert_eq!(world.status(1), Some(SessionStatus::Failed));
    assert_eq!(review(&world, 0).trials, [session(1)]);
}

#[test]
fn a_trial_asks_nobody() {
    let mut world = with_trial(TASKS);
    let work: Work = world.pending()[0];
    let (name, title, value) = ("ask".into(), "Pay?".into(), Some("1".into()));
    let wait = NewWait { name, kind: WaitKind::Question, for_ms: 0, title, value, role: None };
    let opened = Resolution::Opened(Box::new(Opening { wait, child: None }));
    assert!(matches!(world.apply(world.resolve(work, opened, 0)).outcome, Outcome::Refused(_)));
    assert!(machine::inbox(&world.tables, "t", None, 10).is_empty());
}

#[test]
fn scores_and_findings_are_bounded() {
    let mut world = with_trial(LEAF);
    let score = |number: usize, value: &str| {
        ReviewUpdate::Score(Score { name: number.to_string(), value: value.into(), ..Score::default() })
    };
    for number in 0..limits::SCORES_MAX {
        assert_eq!(update(&mut world, score(number, "1")), Outcome::Done);
    }
    assert!(matches!(update(&mut world, score(limits::SCORES_MAX, "1")), Outcome::Refused(_)));
    for (number, value) in [(0, "2"), (1, ""), (limits::SCORES_MAX, "1")] {
        assert_eq!(update(&mut world, score(number, value)), Outcome::Done);
    }
    for kind in [Finding::UNCHECKED, Finding::MISSING] {
        for number in 0..limits::FINDINGS_MAX {
            update(&mut world, ReviewUpdate::Finding(Finding::new(kind, &number.to_string(), "")));
        }
    }
    let review = review(&world, 1);
    assert_eq!((review.scores.len(), review.findings.len()), (limits::SCORES_MAX, limits::FINDINGS_MAX));
    assert_eq!(review.findings.last().unwrap().kind, Finding::MISSING);
}
