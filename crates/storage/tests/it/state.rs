use std::{hash::BuildHasher as _, sync::Arc};

use bytes::Bytes;
use ids::{Digest, Position, RegionId, SessionId, ShardId, Timestamp};
use machine::{Key, PendingRow, Read as _, Row, ShardRow, Tables as _, WorkflowRow};
use storage::{Exported, StateDb, StateOptions};

pub(crate) fn open(path: &std::path::Path) -> StateDb {
    StateDb::open(path, StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 }).unwrap()
}

pub(crate) fn session(unique: u128) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), unique)
}

/// A copy of the files as a crash would leave them.
///
/// The database is leaked instead of closed, because closing it would flush.
pub(crate) fn crash(db: StateDb, at: &tempfile::TempDir) -> tempfile::TempDir {
    std::mem::forget(db);
    // The database may still be compacting. A copy made meanwhile could have a manifest without its tables, which no
    // crash leaves, so it counts only if no file has changed.
    loop {
        let (files, copy) = (file_sizes(at.path()), tempfile::tempdir().unwrap());
        let mut names = files.keys().filter(|name| *name != "LOCK");
        let copied =
            names.try_for_each(|name| std::fs::copy(at.path().join(name), copy.path().join(name)).map(drop));
        if file_sizes(at.path()) == files {
            copied.unwrap();
            return copy;
        }
    }
}

fn file_sizes(directory: &std::path::Path) -> std::collections::BTreeMap<std::ffi::OsString, Option<u64>> {
    let entries = std::fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), entry.metadata().ok().map(|file| file.len()))).collect()
}

#[test]
fn a_row_that_is_taken_and_put_again_keeps_every_change() {
    let temp = tempfile::tempdir().unwrap();
    let (db, shard, key) = (open(temp.path()), ShardId(0), Key::Outage(Timestamp(1)));
    // It is missing at first, then buffered, and then stored.
    for round in 1..=3 {
        let mut batch = db.batch(shard);
        for _ in 0..2 {
            let count = if let Some(Row::Outage(from, _)) = batch.take(&key) { from.0 } else { 0 };
            batch.put(key.clone(), Row::Outage(Timestamp(count + 1), true));
        }
        batch.commit(b"").unwrap();
        if round == 2 {
            db.write_out(shard).unwrap();
        }
    }
    assert_eq!(db.view(shard).get(&key), Some(Row::Outage(Timestamp(6), true)));
}

#[test]
fn crash_rolls_back_to_the_last_flush() {
    let temp = tempfile::tempdir().unwrap();
    let shard = ShardId(3);
    let db = {
        let db = open(temp.path());
        for position in 1..=2u64 {
            let mut batch = db.batch(shard);
            batch.put(
                Key::Shard,
                Row::Shard(Box::new(ShardRow { position: Position(position), ..ShardRow::default() })),
            );
            batch.commit(format!("applied {position}").as_bytes()).unwrap();
            if position == 1 {
                db.flush().unwrap();
            }
        }
        assert_eq!(db.view(shard).shard().position, Position(2));
        assert_eq!(db.applied(shard).unwrap().unwrap(), "applied 2");
        db
    };
    let copy = crash(db, &temp);
    let db = open(copy.path());
    assert_eq!(db.view(shard).shard().position, Position(1));
    assert_eq!(db.applied(shard).unwrap().unwrap(), "applied 1");
}

#[test]
fn view_ignores_later_writes() {
    let temp = tempfile::tempdir().unwrap();
    let db = open(temp.path());
    let key = Key::Item(session(1), ids::StepId::default(), 0);
    let mut batch = db.batch(ShardId(0));
    batch.put(key.clone(), Row::Item(Bytes::from_static(b"1")));
    batch.commit(b"").unwrap();
    let (view, latest) = (db.view(ShardId(0)), db.latest(ShardId(0)));
    assert!(latest.get(&key).is_some());
    let mut batch = db.batch(ShardId(0));
    batch.delete(&key);
    batch.commit(b"").unwrap();
    assert!(view.get(&key).is_some());
    assert!(db.view(ShardId(0)).get(&key).is_none());
    assert!(latest.get(&key).is_none());
    view.check().unwrap();
    latest.check().unwrap();
}

#[test]
fn rows_that_cannot_be_written_stay_readable() {
    let temp = tempfile::tempdir().unwrap();
    let (shard, row) = (ShardId(0), Row::Item(Bytes::from_static(b"1")));
    let item = |number| Key::Item(session(1), ids::StepId::default(), number);
    let commit = |db: &StateDb, put: u32, delete: u32| {
        let mut batch = db.batch(shard);
        batch.put(item(put), row.clone());
        batch.delete(&item(delete));
        batch.commit(b"").unwrap();
    };
    commit(&open(temp.path()), 0, 9);
    let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
    let db = StateDb::open_read_only(temp.path(), options).unwrap();
    for number in 1..4 {
        commit(&db, number, number - 1);
        assert!(db.write_out(shard).is_err(), "the database is read-only");
        let expected = vec![(item(number), row.clone())];
        assert_eq!(db.latest(shard).scan(&item(0), &item(9), 9), expected);
        assert_eq!(db.batch(shard).scan(&item(0), &item(9), 9), expected);
        let view = db.view(shard);
        assert_eq!((view.get(&item(number - 1)), view.scan(&item(0), &item(9), 9)), (None, expected));
        view.check().unwrap();
    }
}

#[test]
fn digest_covers_rows_that_were_read_before_they_existed() {
    let temp = tempfile::tempdir().unwrap();
    let (db, shard) = (open(temp.path()), ShardId(0));
    let before = db.digest(shard).unwrap();
    let keys = [0, 1].map(|item| Key::Item(session(1), ids::StepId::default(), item));
    let put = |row: &Row| {
        let mut batch = db.batch(shard);
        for key in &keys {
            let was = batch.get(key);
            batch.put(key.clone(), row.clone());
            assert_eq!(batch.get(key), Some(row.clone()), "after {was:?}");
        }
        batch.commit(b"").unwrap();
        db.digest(shard).unwrap()
    };
    let (first, second) =
        (put(&Row::Item(Bytes::from_static(b"1"))), put(&Row::Item(Bytes::from_static(b"2"))));
    assert!(first != before && second != first);
    let mut batch = db.batch(shard);
    keys.iter().for_each(|key| batch.delete(key));
    batch.commit(b"").unwrap();
    assert_eq!(db.digest(shard).unwrap(), before);
}

/// A view contains the rows of a single batch, even if it is created while another one is committed.
///
/// Cached rows of a newer batch must not mix with older rows from the database.
#[test]
fn view_never_mixes_batches() {
    /// Number of batches that each reader must see.
    const BATCHES: u32 = 300;
    let temp = tempfile::tempdir().unwrap();
    // Only some of the rows fit into the cache.
    let (db, shard) = (open(temp.path()), ShardId(0));
    let key = |number: u128| Key::Pending(session(number), ids::StepId::default());
    let rows = 0..6u128;
    let write = |batch_number: u32| {
        let mut batch = db.batch(shard);
        for number in rows.clone() {
            // Reads fill the cache.
            batch.get(&key(number));
            let row = PendingRow {
                attempt: ids::Attempt(1),
                dispatch: ids::Dispatch(batch_number),
                work: true,
                external: false,
            };
            batch.put(key(number), Row::Pending(row));
        }
        batch.commit(b"").unwrap();
    };
    write(1);
    let written = std::sync::atomic::AtomicU32::new(1);
    std::thread::scope(|scope| {
        let reader = || {
            let (mut batches, mut newest) = (0, 0);
            while batches < BATCHES {
                let at_least = written.load(std::sync::atomic::Ordering::SeqCst);
                let view = db.view(shard);
                let seen: Vec<u32> = rows
                    .clone()
                    .map(|number| match view.get(&key(number)) {
                        Some(Row::Pending(row)) => row.dispatch.0,
                        other => panic!("{other:?}"),
                    })
                    .collect();
                view.check().unwrap();
                assert!(seen.iter().all(|batch| *batch == seen[0]), "rows of several batches: {seen:?}");
                assert!(seen[0] >= at_least.max(newest), "{seen:?} is older than {at_least}, {newest}");
                batches += u32::from(seen[0] > newest);
                newest = seen[0];
            }
        };
        let readers = [scope.spawn(reader), scope.spawn(reader)];
        for number in 2.. {
            write(number);
            written.store(number, std::sync::atomic::Ordering::SeqCst);
            if readers.iter().all(std::thread::ScopedJoinHandle::is_finished) {
                break;
            }
        }
    });
}

/// A scan over a corrupt block fails instead of returning fewer rows.
///
/// `RocksDB` ends an iterator early at such a block.
#[test]
fn scan_over_a_corrupt_block_fails() {
    const ROWS: u32 = 2_000;
    let random = std::hash::RandomState::new();
    let temp = tempfile::tempdir().unwrap();
    let key = |item| Key::Item(session(1), ids::StepId::default(), item);
    {
        let db = open(temp.path());
        let mut batch = db.batch(ShardId(0));
        for item in 0..ROWS {
            // Incompressible, so that the table has many blocks.
            let bytes: Vec<u8> = (0..8).flat_map(|n| random.hash_one((item, n)).to_le_bytes()).collect();
            batch.put(key(item), Row::Item(bytes.into()));
        }
        batch.commit(b"").unwrap();
        db.flush().unwrap();
        assert_eq!(db.view(ShardId(0)).scan(&key(0), &key(ROWS), usize::MAX).len(), ROWS as usize);
    }
    let tables = std::fs::read_dir(temp.path()).unwrap().map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&table, bytes).unwrap();

    let db = open(temp.path());
    let (view, latest) = (db.view(ShardId(0)), db.latest(ShardId(0)));
    assert!(view.scan(&key(0), &key(ROWS), usize::MAX).len() < ROWS as usize);
    assert!(view.check().is_err());
    latest.scan(&key(0), &key(ROWS), usize::MAX);
    assert!(latest.check().is_err());
}

#[test]
fn installing_replaces_all_rows() {
    let temps = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [source, target] = [open(temps[0].path()), open(temps[1].path())];
    for (db, unique, applied) in [(&source, 1, "source"), (&target, 2, "target")] {
        let mut batch = db.batch(ShardId(5));
        batch.put(Key::SignalId(session(unique), 1), Row::Present);
        batch.commit(applied.as_bytes()).unwrap();
    }
    let (target, mut import) = (Arc::new(target), None);
    let copy = |part| match (part, &mut import) {
        (Exported::Applied(applied), slot) => {
            *slot = Some(target.import(ShardId(5), applied)?);
            Ok(())
        }
        (Exported::Rows(rows), Some(import)) => import.put(rows),
        (Exported::Rows(_), None) => panic!("rows arrived before the applied position"),
    };
    source.export(ShardId(5), copy).unwrap();
    let mut import = import.unwrap();
    assert_eq!(import.rows_and_checksum().0, 1);
    assert!(target.view(ShardId(5)).get(&Key::SignalId(session(2), 1)).is_some(), "not installed yet");
    import.install().unwrap();
    // Callers retry after a full disk, and cannot know how far the previous call got.
    import.install().unwrap();
    assert!(target.view(ShardId(5)).get(&Key::SignalId(session(1), 1)).is_some());
    assert!(target.view(ShardId(5)).get(&Key::SignalId(session(2), 1)).is_none());
    assert_eq!(target.applied(ShardId(5)).unwrap().unwrap(), "source");
    drop((import, target));
    let target = open(temps[1].path());
    assert!(target.view(ShardId(5)).get(&Key::SignalId(session(1), 1)).is_some());
}

/// Number of rows on disk, including those of stale incarnations.
fn rows(path: &std::path::Path) -> usize {
    let db = rocksdb::DB::open_for_read_only(&rocksdb::Options::default(), path, false).unwrap();
    db.iterator(rocksdb::IteratorMode::Start).filter(|item| item.as_ref().unwrap().0[0] != 0xff).count()
}

fn encoded_row(unique: u128) -> (Bytes, Bytes) {
    let key = storage::encode_key(&Key::SignalId(session(unique), 1));
    (key.into(), record::encode_row(&Row::Present))
}

#[test]
fn concurrent_imports_of_a_shard_are_independent() {
    let temp = tempfile::tempdir().unwrap();
    let target = Arc::new(open(temp.path()));
    let shard = ShardId(5);
    let exists = |unique: u128| target.view(shard).get(&Key::SignalId(session(unique), 1)).is_some();
    let import = |unique: u128| {
        let mut import = target.import(shard, Bytes::from(format!("{unique}"))).unwrap();
        import.put([encoded_row(unique), encoded_row(unique + 100)]).unwrap();
        import
    };
    // The sender times out after everything has arrived, and sends again while the first import is installed.
    let (mut first, mut second) = (import(1), import(2));
    first.install().unwrap();
    assert_eq!((exists(1), exists(2), exists(101)), (true, false, true));
    let (third, fourth) = (import(3), import(4));
    second.install().unwrap();
    assert_eq!((exists(1), exists(2), exists(102)), (false, true, true));
    drop(third);
    assert_eq!((exists(2), exists(102)), (true, true));
    // Concurrently, and often enough to expose a race.
    for round in 5..25u128 {
        let (mut a, mut b) = (import(round), import(round + 30));
        std::thread::scope(|scope| {
            scope.spawn(|| a.install().unwrap());
            scope.spawn(|| drop(import(round + 60)));
        });
        assert_eq!((exists(round), exists(round + 100)), (true, true), "round {round}");
        b.install().unwrap();
        assert_eq!((exists(round), exists(round + 30), exists(round + 130)), (false, true, true));
    }
    assert_eq!(target.applied(shard).unwrap().unwrap(), "54");
    // Opening the database removes the rows of interrupted imports.
    let temp = tempfile::tempdir().unwrap();
    let copy = temp.path().join("copy");
    target.checkpoint(&copy).unwrap();
    drop(fourth);
    assert_eq!(rows(&copy), 4);
    let after = open(&copy);
    assert!(after.view(shard).get(&Key::SignalId(session(54), 1)).is_some());
    after.flush().unwrap();
    drop(after);
    assert_eq!(rows(&copy), 2);
}

#[test]
fn corrupt_row_is_rejected() {
    let key = Key::Workflow("t".into(), "w".into());
    let row = Row::Workflow(Box::new(WorkflowRow {
        definition: Digest([7; 32]),
        version: 1,
        applied_at: Timestamp(1),
        revision: 0,
        earlier: None,
    }));
    let mut bytes = record::encode_row(&row).to_vec();
    assert_eq!(record::decode_row(&key, &bytes), Ok(row));
    *bytes.last_mut().unwrap() ^= 1;
    assert!(record::decode_row(&key, &bytes).is_err());
}

/// The buffer is written once it holds many or large rows.
///
/// Without a limit of its own, it would grow until the next flush or view.
#[test]
fn write_buffer_is_bounded() {
    let shard = ShardId(0);
    for (rows, bytes) in [(6_000, 10), (20, 100_000)] {
        let temp = tempfile::tempdir().unwrap();
        let db = open(temp.path());
        let stored = |db: &StateDb| {
            let named = |(name, value): (&'static str, u64)| (name == "keys_estimated").then_some(value);
            db.properties().into_iter().find_map(named).unwrap()
        };
        let key = |number| Key::Item(session(1), ids::StepId::default(), number);
        for number in 0..rows {
            let mut batch = db.batch(shard);
            batch.put(key(number), Row::Item(vec![b'x'; bytes].into()));
            batch.commit(b"").unwrap();
            if number == 0 {
                assert_eq!(stored(&db), 0, "a single row stays in the buffer");
            }
        }
        assert!(stored(&db) > u64::from(rows) / 3, "only {} of {rows} rows are stored", stored(&db));
        // Rows that are put and deleted between two writes of the buffer are never stored.
        db.write_out(shard).unwrap();
        let before = stored(&db);
        for number in rows..rows + 10 {
            let mut batch = db.batch(shard);
            assert!(batch.get(&key(number)).is_none());
            batch.put(key(number), Row::Item(Bytes::new()));
            batch.commit(b"").unwrap();
            let mut batch = db.batch(shard);
            batch.delete(&key(number));
            batch.commit(b"").unwrap();
        }
        db.write_out(shard).unwrap();
        assert!(stored(&db) <= before + 2, "{before} keys, then {}", stored(&db));
        db.scrub(shard).unwrap();
    }
}
