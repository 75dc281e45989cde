//! Tasks that wait for several things: their part in the random commands of `trees`, and what copies of them do.

use std::{collections::BTreeSet, sync::Arc};

use ids::SessionId;
use machine::{
    Approval, ChildStart, Command, Decision, Durability, Failure, FailureClass, InboxEntry, Key,
    MemoryTables, NewWait, NodeKind, Opening, Outcome, Part, Read as _, Report, Resolution, Row, SavedResult,
    SessionStatus, StepDetail, StepStatus, TaskWait, Usage, Value, WaitKind, Work,
};

use crate::{
    invariants::Change,
    trees::{LEAF, TASKS, World, session},
};

/// The entries that the open questions of tasks should have in the inbox.
pub(crate) fn questions(tables: &MemoryTables) -> impl Iterator<Item = InboxEntry> {
    tables.iter().filter_map(|row| {
        let (&Key::Step(session, step), Row::Step(row)) = row else { return None };
        let since = row.questions().next()?.since;
        assert!(
            tables.get(&Key::Pending(session, step)).is_some(),
            "{session} {step} has ended, and still asks"
        );
        Some(InboxEntry { since, session, step })
    })
}

/// The tasks of `trees` wait for the signal `go` only among other things.
pub(crate) fn only_waiting_tasks_listen(change: &Change<'_>) {
    let (mut expected, mut found) = (BTreeSet::new(), BTreeSet::new());
    for row in change.after.iter() {
        match row {
            (&Key::Listener(id, _, step), _) => drop(found.insert((id, step))),
            (&Key::Step(id, step), Row::Step(row)) if row.status == StepStatus::Waiting => {
                let listens = row.waits.iter().any(|wait| matches!(wait.kind, WaitKind::Signal(_)));
                expected.extend(listens.then_some((id, step)));
            }
            _ => {}
        }
    }
    assert_eq!(found, expected);
}

impl World {
    pub(crate) fn is_task(&self, work: Work) -> bool {
        let definition =
            self.tables.definition(self.tables.session(work.session).unwrap().definition).unwrap();
        matches!(definition.nodes[usize::from(work.step.node)].kind, NodeKind::Task { .. })
    }

    /// What the worker of a task, or its leader, may do next.
    pub(crate) fn task_command(&mut self, work: Work, kind: u8, how: u8) -> Option<Command> {
        let row = self.tables.step(work.session, work.step)?;
        let after = if let StepDetail::Saved { results, .. } = row.detail { results } else { 0 };
        let (name, one) =
            (format!("{}-{}", self.tables.session(work.session)?.next_seq, how), Value::from("1"));
        let resolution = match kind {
            16 => self.opening(name, WaitKind::Timer, 1 + u64::from(how), LEAF),
            17 | 18 => self.opening(name, WaitKind::Signal("go".into()), 0, LEAF),
            19 | 20 => self.opening(name, WaitKind::Question, u64::from(how % 2) * 500, LEAF),
            21..25 => {
                let workflow = if how.is_multiple_of(3) { TASKS } else { LEAF };
                self.opening(name, WaitKind::Child(session(self.count)), u64::from(how % 2) * 900, workflow)
            }
            25 => {
                let usage = Usage { tokens_in: 9, ..Usage::default() };
                let part = Part { report: Some(Report { usage, ..Report::default() }), ..Part::default() };
                let results = vec![SavedResult { name, result: Ok(one), part: Some(part.into()) }];
                // Half of them repeat the one before.
                Resolution::Saved { after: after.saturating_sub((how % 2).into()), results }
            }
            26 if how.is_multiple_of(2) => Resolution::Renewed(one),
            26 => Resolution::Suspended(TaskWait { name, signal: None, for_ms: 5 }),
            27..31 => {
                let (name, child) = row.waits.iter().find_map(|wait| {
                    let child = self.tables.session(wait.awaited_child()?)?;
                    (child.status.is_ended() && !wait.rejoins).then(|| (wait.name.clone(), child))
                })?;
                let failure = Failure::new(FailureClass::Permanent, "child_failed", "");
                let result = if child.error.is_some() { Err(failure) } else { Ok(one) };
                let part = Some(Part { kind: Part::CHILD.into(), ..Part::default() }.into());
                Resolution::Saved { after, results: vec![SavedResult { name, result, part }] }
            }
            _ => {
                let is_closed = |index: usize, wait: &machine::OpenWait| {
                    index == usize::from(how % 8)
                        || (wait.answered.is_some() && wait.kind != WaitKind::Question)
                };
                let closed = row.waits.iter().enumerate().filter(|(index, wait)| is_closed(*index, wait));
                Resolution::Waiting { closed: closed.map(|(_, wait)| wait.name.clone()).collect() }
            }
        };
        Some(self.resolve(work, resolution, 0))
    }

    fn opening(&mut self, name: String, kind: WaitKind, for_ms: u64, workflow: usize) -> Resolution {
        let child = matches!(kind, WaitKind::Child(_)).then(|| ChildStart {
            budget: None,
            version: 0,
            branch: 7,
            session: session(self.count),
            workflow: "w".into(),
            definition: self.definitions[workflow].hash,
            input: "1".into(),
            labels: Vec::new(),
        });
        self.count += u128::from(child.is_some());
        let value = (kind == WaitKind::Question).then(|| "2".into());
        let wait = NewWait { name, kind, for_ms, title: "w".into(), value, role: None };
        Resolution::Opened(Box::new(Opening { wait, child }))
    }

    /// A signal, or the decision on a question.
    pub(crate) fn answer(&self, session: SessionId, how: u8) -> Option<Command> {
        if how.is_multiple_of(2) {
            return Some(Command::Signal { session, name: "go".into(), payload: "3".into(), id: how.into() });
        }
        let InboxEntry { session, step, .. } = questions(&self.tables).last()?;
        let question = self.tables.step(session, step)?.questions().last().map(|wait| wait.opened);
        let decision = if how.is_multiple_of(3) { Decision::Edit("4".into()) } else { Decision::Approve };
        let approval = Approval { decision, by: "t".into(), approver: None, question };
        Some(Command::Approve { session, step: Some(step), approval })
    }
}

#[test]
fn the_copy_of_a_waiting_task_goes_on_without_the_children_of_the_original() {
    let mut world = World::new(TASKS);
    let work = world.pending()[0];
    let opening = world.opening("call".into(), WaitKind::Child(session(1)), 0, LEAF);
    for resolution in [opening, Resolution::Waiting { closed: Vec::new() }] {
        assert_eq!(world.apply(world.resolve(work, resolution, 0)).outcome, Outcome::Done);
    }
    let (history, tenant) = (Arc::new(world.history(session(0))), "t".into());
    world.apply(Command::ImportSession {
        session: session(50),
        tenant,
        history,
        durability: Durability::Local,
        version: 0,
    });
    let is_copy = |of: &Work| (of.session, of.step) == (session(50), work.step);
    let copy = world.pending().into_iter().find(is_copy).expect("the copy asks its worker again");

    let opening = world.opening("call".into(), WaitKind::Child(session(2)), 0, LEAF);
    assert_eq!(world.apply(world.resolve(copy, opening, 0)).outcome, Outcome::Done);
    world.apply(Command::Cancel { session: session(50), reason: String::new() });
    assert_eq!(
        [world.status(1), world.status(2)],
        [Some(SessionStatus::Running), Some(SessionStatus::Canceled)]
    );
    world.check_replays();
}
