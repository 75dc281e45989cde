//! Random operations against tables in memory.

use std::sync::Arc;

use ids::{Digest, Seq, ShardId, Timestamp};
use machine::{
    Admission, Durability, Key, PendingRow, Read as _, Row, SessionLimits, SessionRow, SessionStatus,
    SessionUsage, Tables as _, TimerKind,
};
use proptest::prelude::*;

use crate::state::{crash, open, session};

/// An operation on a shard.
#[derive(Debug, Clone)]
enum Op {
    Put(u8, u8),
    Delete(u8),
    Commit,
    /// As triggered by a new view or a timer.
    WriteOut,
    Flush,
}

fn ops(len: usize) -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        6 => (0u8..40, any::<u8>()).prop_map(|(key, value)| Op::Put(key, value)),
        4 => (0u8..40).prop_map(Op::Delete),
        3 => Just(Op::Commit),
        1 => Just(Op::WriteOut),
        1 => Just(Op::Flush),
    ];
    proptest::collection::vec(op, 1..len)
}

/// Keys of every kind that storage treats differently: cached or not, written once or repeatedly.
fn key(number: u8) -> Key {
    match number % 5 {
        0 => Key::Timer(Timestamp(u64::from(number)), session(1), TimerKind::Retention),
        1 => Key::Event(session(u128::from(number / 16 * 5 + 3)), Seq(u64::from(number))),
        2 => Key::Pending(session(3), ids::StepId::new(ids::ScopeId(number.into()), 0)),
        3 => Key::Session(session(number.into())),
        _ => Key::Signal(session(2), format!("s{}", number / 8), Seq(u64::from(number))),
    }
}

fn row(key: &Key, value: u8) -> Row {
    match key {
        Key::Event(_, seq) => {
            let data = machine::EventData::ItemFailed { index: value.into() };
            let event = machine::Event { seq: *seq, at: Timestamp(0), step: None, data };
            Row::Event(Arc::new(event), Digest::default())
        }
        Key::Pending(..) => Row::Pending(PendingRow {
            attempt: ids::Attempt(1),
            dispatch: ids::Dispatch(value.into()),
            work: true,
            external: false,
        }),
        Key::Session(_) => Row::Session(Arc::new(session_row(value))),
        _ => Row::Present,
    }
}

/// The row of a session that has ended after an odd number of steps.
pub(crate) fn session_row(steps: u8) -> SessionRow {
    SessionRow {
        keys: None,
        first_approval: None,
        pins: Vec::new(),
        review: None,
        account: machine::ledger::Account::default(),
        stopped: machine::Usage::default(),
        tenant: "t".into(),
        workflow: "w".into(),
        definition: Digest::default(),
        status: if steps.is_multiple_of(2) { SessionStatus::Running } else { SessionStatus::Completed },
        created_at: Timestamp(0),
        updated_at: Timestamp(0),
        ended_at: None,
        next_seq: Seq(0),
        head: Digest::default(),
        next_scope: ids::ScopeId(0),
        usage: SessionUsage { steps: steps.into(), ..SessionUsage::default() },
        limits: SessionLimits::default(),
        active: 0,
        waiting: 0,
        buffered_signals: 0,
        error: None,
        labels: Vec::new(),
        durability: Durability::Local,
        idempotency: None,
        admission: Admission::default(),
        admitted_at: None,
        extended_ms: 0,
        tree: None,
        corrections: None,
    }
}

/// Maximum number of flushes that cause no compaction.
///
/// A compaction replaces files in the background, so that a copy of the database could mix old and new ones.
const FLUSHES: usize = 3;

/// Drops operations that cannot occur, and flushes beyond [`FLUSHES`].
///
/// Events and signals are never overwritten.
fn possible(ops: Vec<Op>) -> Vec<Op> {
    let (mut put, mut flushes) = (std::collections::BTreeSet::new(), 0);
    let possible = |op: &Op| match op {
        Op::Put(number, _) if matches!(key(*number), Key::Event(..) | Key::Signal(..)) => put.insert(*number),
        Op::Delete(number) => {
            put.remove(number);
            true
        }
        Op::Flush => {
            flushes += 1;
            flushes <= FLUSHES
        }
        _ => true,
    };
    ops.into_iter().filter(possible).collect()
}

/// As on a replica that applies the deletion of a session and its import together.
#[test]
fn an_event_that_one_batch_deletes_and_writes_again_keeps_the_digest_right() {
    let temp = tempfile::tempdir().unwrap();
    let (shard, event) = (ShardId(0), key(1));
    for value in 0..2 {
        let db = open(temp.path());
        let mut batch = db.batch(shard);
        batch.delete(&event);
        batch.put(event.clone(), row(&event, value));
        batch.commit(b"").unwrap();
        db.flush().unwrap();
        db.scrub(shard).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Batches, views and single reads match in-memory tables after any sequence of operations.
    #[test]
    fn reads_match_in_memory_tables(ops in ops(80), limit in 1usize..20) {
        let temp = tempfile::tempdir().unwrap();
        let (db, shard) = (open(temp.path()), ShardId(0));
        let (mut memory, mut committed) = (machine::MemoryTables::default(), machine::MemoryTables::default());
        let mut batch = db.batch(shard);
        let all = (Key::Shard, Key::ByTenant(String::new(), 0, session(0)));
        let ranges = [all, (key(1), key(37)), (key(2), key(38))];
        for op in possible(ops) {
            match op {
                Op::Put(number, value) => {
                    let (key, row) = (key(number), row(&key(number), value));
                    if memory.get(&key).is_none() {
                        // The state machine does the same where it knows that a key is new.
                        batch.expect_none(&key);
                    }
                    memory.put(key.clone(), row.clone());
                    batch.put(key, row);
                }
                Op::Delete(number) => {
                    memory.delete(&key(number));
                    batch.delete(&key(number));
                }
                Op::Commit => {
                    prop_assert!(batch.commit(b"").is_ok());
                    committed = memory.clone();
                    batch = db.batch(shard);
                }
                Op::WriteOut => db.write_out(shard).unwrap(),
                Op::Flush => db.flush().unwrap(),
            }
            let latest = db.latest(shard);
            for number in [0, 1, 2, 3, 4, 18, 37, 38, 39] {
                prop_assert_eq!(batch.get(&key(number)), memory.get(&key(number)));
                prop_assert_eq!(latest.get(&key(number)), committed.get(&key(number)));
            }
            for (from, to) in &ranges {
                prop_assert_eq!(batch.scan(from, to, limit), memory.scan(from, to, limit));
                prop_assert_eq!(latest.scan(from, to, limit), committed.scan(from, to, limit));
            }
        }
        drop(batch);
        let view = db.view(shard);
        for number in 0..40 {
            prop_assert_eq!(view.get(&key(number)), committed.get(&key(number)));
        }
        for (from, to) in &ranges {
            prop_assert_eq!(view.scan(from, to, limit), committed.scan(from, to, limit));
        }
        view.check().unwrap();
        // The incrementally updated digest matches the rows.
        db.scrub(shard).unwrap();
    }

    /// A crash rolls the state back to the last flushed commit.
    #[test]
    fn crash_preserves_a_prefix_of_the_applied_entries(ops in ops(120)) {
        let temp = tempfile::tempdir().unwrap();
        let (db, shard) = (open(temp.path()), ShardId(0));
        let mut states = vec![machine::MemoryTables::default()];
        let mut memory = machine::MemoryTables::default();
        let mut batch = db.batch(shard);
        let mut flushed = 0;
        for op in possible(ops) {
            match op {
                Op::Put(number, value) => {
                    memory.put(key(number), row(&key(number), value));
                    batch.put(key(number), row(&key(number), value));
                }
                Op::Delete(number) => {
                    memory.delete(&key(number));
                    batch.delete(&key(number));
                }
                Op::Commit => {
                    prop_assert!(batch.commit(states.len().to_string().as_bytes()).is_ok());
                    states.push(memory.clone());
                    batch = db.batch(shard);
                }
                Op::WriteOut => db.write_out(shard).unwrap(),
                Op::Flush => {
                    db.flush().unwrap();
                    flushed = states.len() - 1;
                }
            }
        }
        drop(batch);
        let copy = crash(db, &temp);
        let db = open(copy.path());
        let applied = db.applied(shard).unwrap();
        let applied: usize = applied.map_or(0, |applied| std::str::from_utf8(&applied).unwrap().parse().unwrap());
        prop_assert_eq!(applied, flushed);
        let all = (Key::Shard, Key::ByTenant(String::new(), 0, session(0)));
        prop_assert_eq!(db.view(shard).scan(&all.0, &all.1, 100), states[applied].scan(&all.0, &all.1, 100));
        let batch = db.batch(shard);
        for number in (0..40).chain(0..40) {
            prop_assert_eq!(batch.get(&key(number)), states[applied].get(&key(number)));
        }
        drop(batch);
        db.scrub(shard).unwrap();
    }
}
