//! The index of steps that wait for approval.

use std::{cell::Cell, collections::BTreeSet};

use ids::Timestamp;
use machine::{
    InboxEntry, Input, Key, MemoryTables, NodeKind, Read, Row, StepStatus, Wait, inbox, is_inbox_incomplete,
};

use crate::script::Script;

const APPROVAL: &str =
    "name: ask\nsteps:\n  - {id: value, value: input}\n  - {id: ok, wait: {approval: value}}\n";
const SIGNAL: &str = "name: idle\nsteps:\n  - {id: go, wait: {signal: go}}\n";

/// Counts the rows that are read.
struct Counted<'a>(&'a MemoryTables, Cell<usize>);

impl Read for Counted<'_> {
    fn get(&self, key: &Key) -> Option<Row> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        let rows = self.0.scan(from, to, limit);
        self.1.set(self.1.get() + rows.len());
        rows
    }
}

/// The index has exactly the steps that wait for approval, or nothing below its feature level.
pub(crate) fn check_index(tables: &MemoryTables) {
    let waiting = tables.iter().filter_map(|row| {
        let (&Key::Step(id, step), Row::Step(row)) = row else { return None };
        let session = tables.session(id).filter(|_| row.status == StepStatus::Waiting)?;
        let kind = tables.definition(session.definition)?.nodes[usize::from(step.node)].kind.clone();
        let is_indexed =
            matches!(kind, NodeKind::Wait(Wait::Approval { .. })) && tables.shard().has_level_4();
        is_indexed.then(|| Key::Inbox(session.tenant.clone(), row.ready_at, id, step))
    });
    let indexed = tables.iter().map(|(key, _)| key.clone()).filter(|key| matches!(key, Key::Inbox(..)));
    assert_eq!(indexed.collect::<BTreeSet<_>>(), waiting.collect());
}

fn await_approval(script: &mut Script, session: u128) {
    script.run("define", APPROVAL);
    for line in [format!("start {session}"), format!("complete {session} 0.0 1"), "advance 1".to_owned()] {
        script.run(&line, "");
    }
}

/// The numbers of the sessions in the inbox, read in pages of one.
fn listed(script: &Script) -> Vec<u128> {
    let next = |after: Option<InboxEntry>| inbox(&script.tables, "acme", after, 1).pop();
    std::iter::successors(next(None), |last| next(Some(*last))).map(|entry| entry.session.unique()).collect()
}

#[test]
fn approvals_are_listed_before_during_and_after_the_index_is_built() {
    let mut script = Script::new();
    script.run("define", SIGNAL);
    for session in 10..2_500 {
        // Not through the script, which compares all events after each command.
        let command = script.command("start", &[&session.to_string()]);
        machine::apply(&mut script.tables, &Input { now: Timestamp(0), command });
    }
    for session in [9_000, 1, 9_001] {
        await_approval(&mut script, session);
    }
    assert_eq!(listed(&script), [9_000, 1, 9_001]);
    check_index(&script.tables);

    script.run("finalize", "");
    assert!(is_inbox_incomplete(&script.tables), "one command examines a bounded number of steps");
    await_approval(&mut script, 9_002);
    script.run("cancel 9001 unwanted", "");
    assert_eq!(listed(&script), [9_000, 1, 9_002]);

    script.run("finalize", "");
    script.run("finalize", "");
    assert!(!is_inbox_incomplete(&script.tables));
    assert_eq!(listed(&script), [9_000, 1, 9_002]);
    check_index(&script.tables);
    let counted = Counted(&script.tables, Cell::new(0));
    assert_eq!(inbox(&counted, "acme", None, 50).len(), 3);
    assert!(counted.1.get() < 10, "{} rows were read for three approvals", counted.1.get());
    assert_eq!(inbox(&script.tables, "other", None, 50), []);
}
