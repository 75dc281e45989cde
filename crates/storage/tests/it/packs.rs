//! Packs of ended sessions, against tables in memory.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use ids::{Digest, ScopeId, Seq, SessionId, ShardId, StepId, Timestamp};
use machine::{
    Event, EventData, Key, MemoryTables, Read, Row, SessionRow, SessionStatus, ShardRow, Tables, limits,
};
use proptest::prelude::*;
use storage::{Exported, StateDb, StateOptions};

use crate::{chunks::blob_files, encryption::masters, full_disk::noise, random::session_row, state::session};

const SHARD: ShardId = ShardId(0);
const SUMMARY_TAG: u8 = 250;
const PACK_TAG: u8 = 251;

/// With room in its cache for all rows, so that one which is left there shows.
fn open(path: &Path) -> StateDb {
    StateDb::open(path, StateOptions { block_cache_bytes: 1 << 20, cached_rows: 4_096 }).unwrap()
}

fn commit(db: &StateDb, change: impl FnOnce(&mut storage::Batch<'_>)) {
    let mut batch = db.batch(SHARD);
    change(&mut batch);
    batch.commit(b"applied").unwrap();
}

fn set_level(tables: &mut impl Tables, machine_version: u32) {
    tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { machine_version, ..ShardRow::default() })));
}

/// Adds an event for each value to a session, which may be new or have ended. Also overwrites one of a few items.
fn append(tables: &mut impl Tables, id: SessionId, values: impl IntoIterator<Item = Bytes>, ends: bool) {
    let mut row = tables.session(id).map_or_else(|| session_row(0), Arc::unwrap_or_clone);
    for input in values {
        let seq = row.next_seq;
        (row.next_seq, row.usage.bytes) = (Seq(seq.0 + 1), row.usage.bytes + input.len() as u64);
        let item = Key::Item(id, StepId::default(), u32::try_from(seq.0 % 3).unwrap());
        tables.put(item, Row::Item(seq.0.to_string().into()));
        let event = Event { seq, at: Timestamp(0), step: None, data: EventData::TaskRenewed { input } };
        tables.put(Key::Event(id, seq), Row::Event(Arc::new(event), Digest::default()));
    }
    let status = if ends { SessionStatus::Completed } else { SessionStatus::Running };
    tables.put(Key::Session(id), Row::Session(Arc::new(SessionRow { status, ..row })));
}

fn small(count: usize) -> impl Iterator<Item = Bytes> {
    std::iter::repeat_n(Bytes::from_static(b"1"), count)
}

/// Removes a session as the state machine does: its row goes last.
fn remove(tables: &mut impl Tables, id: SessionId, limit: usize) -> usize {
    let removed = tables.delete_details(id, limit);
    if removed < limit {
        tables.delete(&Key::Session(id));
    }
    removed
}

/// The keys and values that a shard stores.
fn stored(db: &StateDb) -> Vec<(Bytes, Bytes)> {
    let mut all = Vec::new();
    let exported = db.export(SHARD, |part| {
        if let Exported::Rows(rows) = part {
            all.extend(rows);
        }
        Ok::<_, storage::Error>(())
    });
    exported.unwrap();
    all
}

/// The number of packs, and of the events that have keys of their own.
fn packs_and_events(db: &StateDb) -> (usize, usize) {
    let keys: Vec<_> = stored(db).into_iter().map(|(key, _)| key).collect();
    let events = keys.iter().filter(|key| matches!(storage::decode_key(key), Some(Key::Event(..))));
    (keys.iter().filter(|key| key[0] == PACK_TAG).count(), events.count())
}

#[derive(Debug, Clone)]
enum Op {
    /// The number of events, the size of each, and whether the session ends.
    Append(SessionId, usize, usize, bool),
    /// Changes a detail, but not the row of its session.
    Signal(SessionId, u8),
    DeleteItem(SessionId),
    /// Changes the row of a session, but no detail.
    SetStatus(SessionId, bool),
    Remove(SessionId, usize),
    Commit,
    /// Also happens in the middle of a batch, when a reader creates a view.
    WriteOut,
}

fn any_op() -> impl Strategy<Value = Op> {
    let id = || (0u128..4).prop_map(session);
    let (events, bytes) =
        (prop_oneof![1usize..3, Just(17)], prop_oneof![6 => 1usize..9, 1 => Just(21 << 10)]);
    prop_oneof![
        6 => (id(), events, bytes, any::<bool>())
            .prop_map(|(id, count, bytes, ends)| Op::Append(id, count, bytes, ends)),
        1 => (id(), 0u8..2).prop_map(|(id, signal)| Op::Signal(id, signal)),
        1 => id().prop_map(Op::DeleteItem),
        1 => (id(), any::<bool>()).prop_map(|(id, ends)| Op::SetStatus(id, ends)),
        4 => (id(), prop_oneof![1 => 1usize..6, 4 => Just(1_000)]).prop_map(|(id, limit)| Op::Remove(id, limit)),
        5 => Just(Op::Commit),
        4 => Just(Op::WriteOut),
    ]
}

/// Returns the number of removed rows.
fn apply(tables: &mut impl Tables, op: &Op) -> usize {
    match *op {
        Op::Append(id, count, bytes, ends) => append(tables, id, vec![vec![b'1'; bytes].into(); count], ends),
        Op::Signal(id, signal) if tables.session(id).is_some() => {
            tables.put(Key::SignalId(id, signal.into()), Row::Present);
        }
        Op::DeleteItem(id) => tables.delete(&Key::Item(id, StepId::default(), 0)),
        Op::SetStatus(id, ends) if tables.session(id).is_some() => append(tables, id, [], ends),
        Op::Remove(id, limit) => return remove(tables, id, limit),
        _ => {}
    }
    0
}

/// Compares single rows and ranges of a session: in one table, across tables, and into other sessions.
fn assert_same(reader: &impl Read, expected: &MemoryTables, id: SessionId) {
    let (next, item) = (id.successor(), |id, index| Key::Item(id, StepId::default(), index));
    let events = [0, 1, 2, 16, 18].map(|seq| Key::Event(id, Seq(seq)));
    for key in events.iter().chain(&[item(id, 0), item(id, 1), Key::SignalId(id, 0), Key::Session(id)]) {
        assert_eq!(reader.get(key), expected.get(key), "{key:?}");
    }
    for (from, to, limit) in [
        (Key::Event(id, Seq(1)), Key::Event(id, Seq(5)), 9),
        (Key::Event(id, Seq(0)), Key::Event(next, Seq(0)), 3),
        (item(id, 1), item(next.successor(), 1), 9),
        (item(id, 2), Key::Event(id, Seq(1)), 99),
        (Key::Session(id), Key::Scope(SessionId::default(), ScopeId(0)), 9),
    ] {
        assert_eq!(reader.scan(&from, &to, limit), expected.scan(&from, &to, limit), "{from:?}..{to:?}");
    }
}

fn everything(reader: &impl Read) -> Vec<(Key, Row)> {
    reader.scan(&Key::Shard, &Key::Tenures, usize::MAX)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn packed_sessions_match_in_memory_tables(ops in proptest::collection::vec(any_op(), 1..60)) {
        let temp = tempfile::tempdir().unwrap();
        let (db, mut expected) = (open(temp.path()), MemoryTables::default());
        set_level(&mut expected, 4);
        commit(&db, |batch| set_level(batch, 4));
        // One reader for all operations, which must not keep an outdated pack.
        let (mut batch, mut committed, latest) = (db.batch(SHARD), expected.clone(), db.latest(SHARD));
        for op in ops.iter().chain(&[Op::Commit]) {
            prop_assert_eq!(apply(&mut batch, op), apply(&mut expected, op));
            match op {
                Op::Commit => {
                    batch.commit(b"applied").unwrap();
                    (batch, committed) = (db.batch(SHARD), expected.clone());
                }
                Op::WriteOut => db.write_out(SHARD).unwrap(),
                _ => {}
            }
            for id in (0..4).map(session) {
                assert_same(&batch, &expected, id);
                assert_same(&latest, &committed, id);
                assert_same(&db.session_view(SHARD, id), &committed, id);
            }
        }
        let view = db.view(SHARD);
        (0..4).for_each(|unique| assert_same(&view, &expected, session(unique)));
        prop_assert_eq!(everything(&view), everything(&expected));
        view.check().unwrap();
        latest.check().unwrap();
        prop_assert_eq!(db.scrub(SHARD).unwrap().rows, expected.iter().len() as u64);
    }
}

#[test]
fn a_session_is_packed_unless_that_costs_more_than_it_saves() {
    let large = || [Bytes::from(vec![b'1'; 20 << 10])];
    // The events that are stored while the session runs, and what is stored after its last one.
    let cases: [(Vec<Bytes>, _); 5] = [
        (Vec::new(), (1, 0)),
        (small(3).collect(), (0, 4)),
        (small(15).collect(), (1, 0)),
        (small(1).chain(large()).collect(), (1, 2)),
        (small(limits::SWEEP_ROWS_PER_COMMAND - 4).collect(), (0, limits::SWEEP_ROWS_PER_COMMAND - 3)),
    ];
    for (before, expected) in cases {
        let temp = tempfile::tempdir().unwrap();
        let db = open(temp.path());
        commit(&db, |batch| set_level(batch, 4));
        if !before.is_empty() {
            commit(&db, |batch| append(batch, session(1), before, false));
            db.write_out(SHARD).unwrap();
        }
        commit(&db, |batch| append(batch, session(1), small(1), true));
        assert_eq!(packs_and_events(&db), expected);
    }
}

#[test]
fn no_row_of_a_dropped_pack_is_left_in_the_cache() {
    let temp = tempfile::tempdir().unwrap();
    let (db, id) = (open(temp.path()), session(1));
    for ends in [false, true] {
        commit(&db, |batch| {
            set_level(batch, 4);
            append(batch, id, small(10), ends);
        });
        db.write_out(SHARD).unwrap();
    }
    assert_eq!(packs_and_events(&db), (1, 0));
    commit(&db, |batch| assert_eq!(remove(batch, id, 1_000), 23));
    assert_eq!((0..20).filter_map(|seq| db.latest(SHARD).event(id, Seq(seq))).count(), 0);
}

#[test]
fn one_write_reads_a_bounded_amount_for_packs() {
    let temp = tempfile::tempdir().unwrap();
    let (db, ids) = (open(temp.path()), || (0..30).map(session));
    commit(&db, |batch| {
        set_level(batch, 4);
        ids().for_each(|id| append(batch, id, vec![Bytes::from(vec![b'1'; 16 << 10]); 60], false));
    });
    db.write_out(SHARD).unwrap();
    commit(&db, |batch| ids().for_each(|id| append(batch, id, small(1), true)));
    assert_eq!(packs_and_events(&db), (8, 8 + 22 * 61));
    assert_eq!(db.scrub(SHARD).unwrap().rows, 1 + 30 * 65);
}

#[test]
fn level_3_has_no_packs_and_the_digest_does_not_depend_on_them() {
    let digests = [(3, (0, 20)), (4, (1, 0))].map(|(level, expected)| {
        let temp = tempfile::tempdir().unwrap();
        let db = open(temp.path());
        commit(&db, |batch| set_level(batch, level));
        db.write_out(SHARD).unwrap();
        commit(&db, |batch| append(batch, session(1), small(20), true));
        assert_eq!(packs_and_events(&db), expected);
        commit(&db, |batch| set_level(batch, 4));
        db.digest(SHARD).unwrap()
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn an_import_in_stages_is_packed_with_the_rows_of_its_earlier_stages() {
    let temp = tempfile::tempdir().unwrap();
    let (db, id) = (open(temp.path()), session(1));
    commit(&db, |batch| {
        set_level(batch, 4);
        batch.put(Key::SignalId(id, 7), Row::Present);
    });
    db.write_out(SHARD).unwrap();
    commit(&db, |batch| {
        batch.delete(&Key::Import(id));
        append(batch, id, small(20), true);
    });
    assert_eq!(packs_and_events(&db), (1, 0));
    commit(&db, |batch| assert_eq!(remove(batch, id, 1_000), 24));
    assert_eq!(stored(&db).len(), 1);
}

/// Stores sessions of twenty results that cannot be compressed, each after some have been written. Flushes.
fn store_agents(db: &StateDb, uniques: std::ops::Range<u128>) {
    let mut noise = noise();
    let mut results = || (0..10).map(|_| noise().slice(..4_096)).collect::<Vec<_>>();
    for id in uniques.map(session) {
        for ends in [false, true] {
            commit(db, |batch| {
                set_level(batch, 4);
                append(batch, id, results(), ends);
            });
            db.write_out(SHARD).unwrap();
        }
    }
    db.flush().unwrap();
}

#[test]
fn expired_sessions_are_dropped_unread_and_with_their_files() {
    let temp = tempfile::tempdir().unwrap();
    let db = open(temp.path());
    store_agents(&db, 0..20);
    let expiring = blob_files(temp.path());
    store_agents(&db, 20..40);
    let staying = &blob_files(temp.path()) - &expiring;
    assert_eq!((expiring.len(), staying.len()), (1, 1));
    drop(db);
    for name in &expiring {
        let path = temp.path().join(name);
        std::fs::write(&path, vec![0; std::fs::read(&path).unwrap().len()]).unwrap();
    }

    let db = open(temp.path());
    db.reclaim().unwrap();
    commit(&db, |batch| (0..20).for_each(|unique| assert_eq!(remove(batch, session(unique), 1_000), 23)));
    db.flush().unwrap();
    db.reclaim().unwrap();
    // A compaction deletes the files that it has made obsolete just after it has reported its end.
    let only_staying = async || (blob_files(temp.path()) == staying).then_some(());
    let waiting = testkit::wait_until("the file to go", std::time::Duration::from_secs(30), only_staying);
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(waiting).unwrap();
    assert_eq!(db.scrub(SHARD).unwrap().rows, 1 + 20 * 24);
}

#[test]
fn a_snapshot_carries_packs_and_a_scrub_notices_one_without_its_summary() {
    let temp = tempfile::tempdir().unwrap();
    let [db, other] = ["one", "other"].map(|name| Arc::new(open(&temp.path().join(name))));
    store_agents(&db, 0..3);
    let install = |rows: Vec<(Bytes, Bytes)>| {
        let mut import = other.import(SHARD, Bytes::from_static(b"applied")).unwrap();
        import.put(rows).and_then(|()| import.install())
    };
    install(stored(&db)).unwrap();
    assert_eq!((packs_and_events(&other), other.scrub(SHARD).unwrap()), ((3, 3), db.scrub(SHARD).unwrap()));
    assert_eq!(everything(&other.view(SHARD)), everything(&db.view(SHARD)));

    install(stored(&db).into_iter().filter(|(key, _)| key[0] != SUMMARY_TAG).collect()).unwrap();
    let error = other.scrub(SHARD).unwrap_err().to_string();
    assert!(error.contains("do not match their summaries"), "{error}");

    let cut = |(key, value): (Bytes, Bytes)| {
        (key.clone(), if key[0] == PACK_TAG { value.slice(..99) } else { value })
    };
    let error = install(stored(&db).into_iter().map(cut).collect()).unwrap_err().to_string();
    assert!(error.contains(&format!("the pack of {}", session(0))), "{error}");
}

#[tokio::test]
async fn packs_are_encrypted() {
    let temp = tempfile::tempdir().unwrap();
    let (path, canary) = (temp.path().join("state"), "canary-of-a-value");
    let ring = keyring::Ring::create(&path, &masters(temp.path()), false, 0).await.unwrap();
    let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
    let db = StateDb::open_with(&path, options, Some(ring)).unwrap();
    let is_revealed = || {
        db.flush().unwrap();
        let mut files =
            std::fs::read_dir(&path).unwrap().filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        files.any(|bytes| bytes.windows(canary.len()).any(|window| window == canary.as_bytes()))
    };
    for (ends, expected) in [(true, (1, 0)), (false, (0, 32)), (true, (1, 0))] {
        commit(&db, |batch| {
            set_level(batch, 4);
            append(batch, session(1), vec![Bytes::from(canary); 16], ends);
        });
        assert_eq!((packs_and_events(&db), is_revealed()), (expected, false));
        assert_eq!(db.latest(SHARD).value(session(1), Seq(0)).unwrap(), canary);
    }
    commit(&db, |batch| assert_eq!(remove(batch, session(1), 1_000), 51));
    assert_eq!((stored(&db).len(), db.scrub(SHARD).unwrap().rows), (1, 1));
}

#[test]
fn a_view_of_a_session_writes_nothing_and_keeps_its_rows() {
    let temp = tempfile::tempdir().unwrap();
    let (db, id) = (open(temp.path()), session(1));
    commit(&db, |batch| {
        set_level(batch, 4);
        append(batch, id, small(2), false);
    });
    let view = db.session_view(SHARD, id);
    assert_eq!(db.scrub(SHARD).unwrap().rows, 0, "a scrub reads only what is written");
    commit(&db, |batch| [id, session(2)].into_iter().for_each(|id| append(batch, id, small(1), true)));
    db.write_out(SHARD).unwrap();
    assert_eq!(view.session(id).unwrap().next_seq, Seq(2));
    assert_eq!(view.scan(&Key::Event(id, Seq(0)), &Key::Event(id.successor(), Seq(0)), 9).len(), 2);
    assert!(view.event(session(2), Seq(0)).is_some(), "other rows are the latest");
}

#[test]
fn a_view_of_a_session_keeps_the_chunks_that_go_with_it() {
    let temp = tempfile::tempdir().unwrap();
    let (db, digests) = (open(temp.path()), [Digest([1; 32]), Digest([2; 32])]);
    let put = |digest| {
        commit(&db, |batch| batch.put(Key::Chunk(digest), Row::Chunk(machine::Chunk::new("a b".into()))))
    };
    put(digests[0]);
    db.write_out(SHARD).unwrap();
    put(digests[1]);
    let view = db.session_view(SHARD, session(1));
    commit(&db, |batch| digests.into_iter().for_each(|digest| batch.delete(&Key::Chunk(digest))));
    db.write_out(SHARD).unwrap();
    assert_eq!(digests.map(|digest| view.chunk(digest).unwrap()), ["a b"; 2]);
}

#[test]
fn no_reader_misses_a_row_while_another_thread_packs_and_unpacks_it() {
    let temp = tempfile::tempdir().unwrap();
    // Without a cache, every read goes to the database.
    let (db, id, is_done) = (crate::state::open(temp.path()), session(1), AtomicBool::new(false));
    commit(&db, |batch| {
        set_level(batch, 4);
        append(batch, id, small(20), false);
    });
    let assert_whole = |reader: &dyn Read| {
        assert!((0..20).all(|seq| reader.event(id, Seq(seq)).is_some()));
        assert_eq!(reader.scan(&Key::Event(id, Seq(0)), &Key::Event(id, Seq(20)), 99).len(), 20);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                assert_whole(&db.view(SHARD));
            }
        });
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                assert_whole(&db.latest(SHARD));
                assert_whole(&db.session_view(SHARD, id));
            }
        });
        let writer = scope.spawn(|| {
            for round in 0..400 {
                commit(&db, |batch| {
                    assert_whole(batch);
                    append(batch, id, small(1), round % 2 == 0);
                });
            }
        });
        let written = writer.join();
        is_done.store(true, Ordering::SeqCst);
        written.unwrap();
    });
    db.write_out(SHARD).unwrap();
    db.scrub(SHARD).unwrap();
}
