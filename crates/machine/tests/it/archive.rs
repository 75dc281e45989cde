//! Expired sessions that wait for the archive, and sessions that come back from it.

use std::{collections::BTreeMap, sync::Arc};

use ids::{RegionId, SessionId, ShardId};
use machine::{
    Command, Durability, History, Key, Read as _, Row, SessionLimits, expired_sessions,
    limits::ARCHIVED_PER_COMMAND,
};

use crate::script::Script;

const ONE_STEP: &str = "name: brief\nretention: 1s\nsteps: [{id: one, value: '1'}]\n";
const WIDE: &str =
    "name: wide\nretention: 1s\nsteps: [{id: all, map: {items: input, steps: [{id: one, value: item}]}}]\n";

fn archiving(workflow: &str, lines: &[&str]) -> Script {
    let mut script = Script::new();
    script.run("define", workflow);
    script.run("finalize", "");
    script.apply(Command::SetArchiving(true));
    run(&mut script, lines);
    script
}

fn run(script: &mut Script, lines: &[&str]) {
    for line in lines {
        let result = script.run(line, "");
        assert!(!result.starts_with("refused"), "{line}: {result}");
    }
}

fn session(number: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), number)
}

fn waiting(script: &Script) -> usize {
    expired_sessions(&script.tables, None, usize::MAX).len()
}

fn is_empty(script: &Script) -> bool {
    script
        .tables
        .iter()
        .all(|(key, _)| matches!(key, Key::Shard | Key::Definition(_) | Key::LedgerHead | Key::OpenCell(..)))
}

fn archived(script: &Script) -> Command {
    Command::Archived(expired_sessions(&script.tables, None, ARCHIVED_PER_COMMAND))
}

#[test]
fn an_expired_session_stays_unchanged_until_it_is_archived() {
    let mut script = archiving(ONE_STEP, &["start 1", "fail 1 0.0 permanent"]);
    let ended = script.tables.session(session(1)).unwrap();
    run(&mut script, &["advance 1001", "advance 1000000"]);
    assert!(script.run("retry 1", "").starts_with("refused: UnknownSession"));
    assert_eq!((waiting(&script), script.tables.session(session(1))), (1, Some(ended)));
    let command = archived(&script);
    script.apply(command.clone());
    assert!(is_empty(&script));

    // A deposed leader repeats the command, and by then the id belongs to another session.
    run(&mut script, &["start 1", "complete 1 0.0 1", "advance 1001"]);
    script.apply(command);
    assert_eq!(waiting(&script), 1);
}

#[test]
fn a_retried_session_expires_after_its_last_end() {
    let mut script = archiving(ONE_STEP, &["start 1", "fail 1 0.0 permanent", "advance 600", "retry 1"]);
    run(&mut script, &["complete 1 0.0 1", "advance 600"]);
    assert_eq!(waiting(&script), 0);
    run(&mut script, &["advance 600"]);
    assert_eq!(waiting(&script), 1);
}

#[test]
fn a_session_that_waits_can_be_deleted() {
    assert!(is_empty(&archiving(ONE_STEP, &["start 1", "complete 1 0.0 1", "advance 1001", "delete 1"])));
}

#[test]
fn the_rest_of_a_large_session_is_not_archived_again() {
    let items = format!("items 1 0.0 {}", vec!["1"; 1_500].join(","));
    let mut script = archiving(WIDE, &["start 1", &items, "cancel 1 unwanted", "advance 1001"]);
    let command = archived(&script);
    script.apply(command);
    assert!(!is_empty(&script), "rows remain");
    run(&mut script, &["advance 0"; 8]);
    assert!(is_empty(&script));
}

#[test]
fn archiving_ends_when_no_session_waits() {
    let mut script = archiving(ONE_STEP, &[]);
    for number in 0..=ARCHIVED_PER_COMMAND {
        run(&mut script, &[&format!("start {number}"), &format!("complete {number} 0.0 1"), "advance 1001"]);
    }
    for expected in [(true, 1), (false, 0)] {
        script.apply(Command::SetArchiving(false));
        assert_eq!((script.tables.shard().archives, waiting(&script)), expected);
    }
    assert!(is_empty(&script));
}

#[test]
fn the_retention_of_an_imported_session_starts_over() {
    let mut script = archiving(ONE_STEP, &["start 1", "complete 1 0.0 1", "advance 5000"]);
    let events = script.tables.iter().filter_map(|(_, row)| match row {
        Row::Event(event, _) => Some(machine::Event::clone(event)),
        _ => None,
    });
    let history = Arc::new(History {
        lock: None,
        budgets: Vec::new(),
        origin: session(1),
        labels: Vec::new(),
        limits: SessionLimits::default(),
        events: events.collect(),
        items: BTreeMap::new(),
    });
    for number in [2, 3] {
        let (session, history) = (session(number), Arc::clone(&history));
        let durability = Durability::Local;
        let result = script.apply(Command::ImportSession {
            session,
            tenant: "acme".into(),
            history,
            durability,
            version: 0,
        });
        assert!(result.starts_with("created"), "{result}");
    }
    run(&mut script, &["delete 1", "delete 3", "advance 999"]);
    assert_eq!((waiting(&script), script.tables.session(session(3))), (0, None));
    run(&mut script, &["advance 1"]);
    assert_eq!(waiting(&script), 1);
    run(&mut script, &["delete 2"]);
    assert!(is_empty(&script));
}
