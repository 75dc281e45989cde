//! Removal of sessions, against tables in memory.

use ids::{ScopeId, SessionId, ShardId, StepId};
use machine::{Key, MemoryTables, Read as _, Row, Tables as _};
use proptest::prelude::*;

use crate::state::{open, session};

const SHARD: ShardId = ShardId(0);

#[derive(Debug, Clone)]
enum Op {
    Put(Key, Row),
    Delete(Key),
    Remove(SessionId, usize),
    Commit,
    /// Also happens in the middle of a batch, when a reader creates a view.
    WriteOut,
}

fn item(id: SessionId, index: u32, value: u8) -> (Key, Row) {
    (Key::Item(id, StepId::default(), index), Row::Item(value.to_string().into()))
}

fn any_session() -> impl Strategy<Value = SessionId> {
    (0u128..8).prop_map(session)
}

/// Rows of two tables of details, and of a table between them that removal must not touch.
fn any_row() -> impl Strategy<Value = (Key, Row)> {
    (any_session(), 0u32..3, any::<u8>()).prop_map(|(id, index, value)| match value % 3 {
        0 => item(id, index, value),
        1 => (Key::Listener(id, String::new(), StepId::new(ScopeId(index), 0)), Row::Present),
        _ => (Key::SignalId(id, index.into()), Row::Present),
    })
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => any_row().prop_map(|(key, row)| Op::Put(key, row)),
        1 => any_row().prop_map(|(key, _)| Op::Delete(key)),
        4 => (any_session(), 1usize..8).prop_map(|(id, limit)| Op::Remove(id, limit)),
        1 => Just(Op::Commit),
        1 => Just(Op::WriteOut),
    ]
}

/// Stores `rows`, applies `ops`, and checks the rows and their digest.
fn check(rows: impl IntoIterator<Item = (Key, Row)>, ops: Vec<Op>) {
    let temp = tempfile::tempdir().unwrap();
    let (db, mut expected) = (open(temp.path()), MemoryTables::default());
    let mut batch = db.batch(SHARD);
    let (first, last) = (Key::Shard, Key::Alert(String::new()));
    let store = [Op::Commit, Op::WriteOut];
    let rows = rows.into_iter().map(|(key, row)| Op::Put(key, row));
    for op in rows.chain(store.clone()).chain(ops).chain(store) {
        match op {
            Op::Put(key, row) => {
                expected.put(key.clone(), row.clone());
                batch.put(key, row);
            }
            Op::Delete(key) => {
                expected.delete(&key);
                batch.delete(&key);
            }
            Op::Remove(id, limit) => {
                assert_eq!(batch.delete_details(id, limit), expected.delete_details(id, limit));
            }
            Op::Commit => {
                batch.commit(b"").unwrap();
                batch = db.batch(SHARD);
                assert_eq!(batch.scan(&first, &last, usize::MAX), expected.scan(&first, &last, usize::MAX));
            }
            Op::WriteOut => db.write_out(SHARD).unwrap(),
        }
    }
    db.scrub(SHARD).unwrap();
}

proptest! {
    #[test]
    fn removal_matches_in_memory_tables(
        rows in proptest::collection::vec(any_row(), 0..60),
        ops in proptest::collection::vec(any_op(), 1..40),
    ) {
        check(rows, ops);
    }
}

#[test]
fn removal_finds_the_rows_behind_thousands_of_tombstones() {
    let [before, large, after] = [1, 2, 3].map(session);
    let rows = (0..3_005).map(|index| item(large, index, 0)).chain([item(before, 0, 0), item(after, 0, 0)]);
    let mut ops = vec![Op::Remove(large, 3_000), Op::Commit, Op::WriteOut];
    ops.extend([before, large, after].map(|id| Op::Remove(id, 10)));
    check(rows, ops);
}

#[test]
fn every_range_of_details_belongs_to_its_session() {
    let id = session(7);
    assert_eq!(Key::details(id).map(|range| range.start.detail_of()), [Some(id); 6]);
}
