//! Replies to updates, published values and withdrawn questions, also in the copy of a session.

use std::sync::Arc;

use machine::{
    Approval, Command, Decision, Durability, NewWait, Opening, Outcome, Part, Read as _, Refusal, Resolution,
    SavedResult, StepDetail, WaitKind, Work, limits, published, read_update_reply, update_signal,
};

use crate::{
    task_waits::questions,
    trees::{TASKS, World, session},
};

impl World {
    fn current(&self, work: Work) -> Work {
        Work { dispatch: self.tables.step(work.session, work.step).unwrap().dispatch, ..work }
    }

    fn save_about(&mut self, work: Work, kind: &str, subject: &str, output: &str) -> Outcome {
        let row = self.tables.step(work.session, work.step).unwrap();
        let after = if let StepDetail::Saved { results, .. } = row.detail { results } else { 0 };
        let part = Part { kind: kind.into(), subject: subject.into(), ..Part::default() };
        let result = Ok(output.to_owned().into());
        let results = vec![SavedResult { name: format!("part {after}"), result, part: Some(part.into()) }];
        self.apply(self.resolve(self.current(work), Resolution::Saved { after, results }, 0)).outcome
    }

    fn wait_for_all(&mut self, work: Work, waits: Vec<(&str, WaitKind)>) {
        for (name, kind) in waits {
            let value = (kind == WaitKind::Question).then(|| "1".into());
            let wait = NewWait { name: name.into(), kind, for_ms: 0, title: "t".into(), value, role: None };
            let opened = Resolution::Opened(Box::new(Opening { wait, child: None }));
            assert_eq!(self.apply(self.resolve(self.current(work), opened, 0)).outcome, Outcome::Done);
        }
        let waiting = Resolution::Waiting { closed: Vec::new() };
        assert_eq!(self.apply(self.resolve(self.current(work), waiting, 0)).outcome, Outcome::Done);
    }

    fn values(&self, number: u128) -> Vec<String> {
        let text = |seq| String::from_utf8(self.tables.value(session(number), seq).unwrap().into()).unwrap();
        let values = published(&self.tables, session(number)).into_iter();
        values.map(|(name, seq)| format!("{name}={}", text(seq))).collect()
    }
}

#[test]
fn the_first_reply_and_the_latest_value_count_also_in_a_copy() {
    let mut world = World::new(TASKS);
    let work = world.pending()[0];
    for (kind, subject, output) in [
        (Part::REPLY, "u1", "1"),
        (Part::REFUSAL, "u1", "\"late\""),
        (Part::REFUSAL, "u10", "\"no\""),
        (Part::PUBLISHED, "status", "1"),
        (Part::PUBLISHED, "status.detail", "2"),
        (Part::PUBLISHED, "status", "3"),
    ] {
        assert_eq!(world.save_about(work, kind, subject, output), Outcome::Done);
    }
    world.check_replays();
    let (history, tenant) = (Arc::new(world.history(session(0))), "t".into());
    assert!(history.needs_level_5());
    let durability = Durability::Local;
    world.apply(Command::ImportSession { session: session(50), tenant, history, durability, version: 0 });
    for number in [0, 50] {
        let reply =
            |id| read_update_reply(&world.tables, session(number), id).map(|of| (of.value, of.is_refusal));
        assert_eq!(
            ["u1", "u10", "u"].map(reply),
            [Some(("1".into(), false)), Some(("\"no\"".into(), true)), None]
        );
        assert_eq!(world.values(number), ["status=3", "status.detail=2"]);
    }
}

#[test]
fn a_session_publishes_a_limited_number_of_names() {
    let mut world = World::new(TASKS);
    let work = world.pending()[0];
    for number in (0..limits::PUBLISHED_MAX).chain([0]) {
        assert_eq!(world.save_about(work, Part::PUBLISHED, &number.to_string(), "1"), Outcome::Done);
    }
    let large = format!("{:?}", "x".repeat(limits::PUBLISHED_BYTES_MAX));
    for (name, value) in [("another", "1"), ("0", large.as_str())] {
        let outcome = world.save_about(work, Part::PUBLISHED, name, value);
        assert!(matches!(outcome, Outcome::Refused(Refusal::TooLarge { .. })), "{name}: {outcome:?}");
    }
}

#[test]
fn a_task_that_an_update_has_woken_withdraws_its_questions() {
    let mut world = World::new(TASKS);
    let (work, id, say) = (world.pending()[0], session(0), update_signal("say"));
    let asked =
        [("a", WaitKind::Question), ("b", WaitKind::Question), ("say", WaitKind::Signal(say.clone()))];
    world.wait_for_all(work, asked.into());
    world.apply(Command::Signal { session: id, name: say, payload: "1".into(), id: 1 });
    let row = world.tables.step(id, work.step).unwrap();
    let opened: Vec<_> = row.questions().map(|question| Some(question.opened)).collect();
    let approve = |question| {
        let approval = Approval { decision: Decision::Approve, by: "t".into(), approver: None, question };
        Command::Approve { session: id, step: Some(work.step), approval }
    };

    assert_eq!(world.save_about(work, Part::WITHDRAWAL, "a", "true"), Outcome::Done);
    assert!(matches!(world.apply(approve(opened[0])).outcome, Outcome::Refused(_)));
    assert_eq!(questions(&world.tables).count(), 1);
    // The handler does not know of this decision, and so must never get it.
    assert_eq!(world.apply(approve(opened[1])).outcome, Outcome::Done);
    assert_eq!(world.save_about(work, Part::WITHDRAWAL, "b", "true"), Outcome::Done);
    assert!(world.tables.step(id, work.step).unwrap().waits.is_empty());
    assert!(machine::inbox(&world.tables, "t", None, 10).is_empty());
    world.check_replays();
}
