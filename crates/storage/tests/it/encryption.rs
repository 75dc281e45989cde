//! Encrypted rows and log entries, and their move to a new key.

use std::{
    fs,
    path::Path,
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use ids::{Digest, ShardId, StepId};
use keyring::{MasterFile, Masters, Ring, stream};
use machine::{Chunk, Key, Read as _, Row, Tables as _};
use rocksdb::{DB, IteratorMode};
use storage::{Error, LogDb, LogOptions, Rewrite, ShardLog, StateDb, StateOptions, Work};

use crate::{full_disk::noise, state::session};

const STATE: StateOptions = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
const LOG: LogOptions = LogOptions { tail_bytes: 0, queue_len: 64, batch_bytes: 1 << 20, sync: true };
const SHARD: ShardId = ShardId(1);
const ROWS: u32 = 1_000;
const CANARY: &str = "canary-of-a-value";

pub(crate) fn masters(directory: &Path) -> Masters {
    let file = MasterFile::new(directory.join("master"));
    file.add_key().unwrap();
    Masters::new(vec![Arc::new(file)])
}

fn item(number: u32) -> Key {
    Key::Item(session(1), StepId::default(), number)
}

fn put_items(db: &StateDb, shard: ShardId, numbers: impl Iterator<Item = u32>, text: &str) {
    let mut batch = db.batch(shard);
    numbers.for_each(|number| batch.put(item(number), Row::Item(format!("{text} {number}").into())));
    batch.commit(b"applied").unwrap();
    db.write_out(shard).unwrap();
}

fn wait(operation: impl FnOnce(storage::Done)) {
    let (sender, receiver) = mpsc::channel();
    operation(Box::new(move |result| sender.send(result).unwrap()));
    receiver.recv().unwrap().unwrap();
}

fn append(log: &ShardLog, indexes: std::ops::Range<u64>) {
    wait(|done| log.append(indexes.map(|index| (index, format!("{CANARY} {index}").into())).collect(), done));
}

/// Changes the values of a closed database, in key order, as somebody with access to its files could.
fn edit(path: &Path, change: impl FnOnce(&mut [Vec<u8>])) {
    let db = DB::open_default(path).unwrap();
    let stored = db.iterator(IteratorMode::Start).map(Result::unwrap).filter(|(key, _)| key[0] != 0xff);
    let (keys, mut values): (Vec<_>, Vec<_>) = stored.map(|(key, value)| (key, value.into_vec())).unzip();
    change(&mut values);
    keys.iter().zip(values).for_each(|(key, value)| db.put(key, value).unwrap());
    db.flush().unwrap();
}

/// The error with which the database refuses a row.
fn refusal(db: &StateDb, shard: ShardId, key: &Key) -> String {
    let latest = db.latest(shard);
    assert_eq!(latest.get(key), None);
    latest.check().unwrap_err().to_string()
}

/// The extensions of the files in a directory that contain the canary.
fn revealing(directory: &Path) -> Vec<String> {
    let has_canary = |path: &std::path::PathBuf| {
        fs::read(path).unwrap_or_default().windows(CANARY.len()).any(|part| part == CANARY.as_bytes())
    };
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(has_canary);
    let mut found: Vec<String> = files.map(|path| path.extension().unwrap().display().to_string()).collect();
    found.sort();
    found.dedup();
    found
}

#[tokio::test]
async fn a_flipped_bit_is_an_error_that_names_the_row() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("state");
    let ring = Ring::create(&path, &masters(temp.path()), false, 0).await.unwrap();
    let open = || StateDb::open_with(&path, STATE, Some(Arc::clone(&ring))).unwrap();
    put_items(&open(), SHARD, 0..ROWS, CANARY);
    // There are more rows than a value has bits, so every position is hit.
    edit(&path, |values| {
        for (bit, value) in values.iter_mut().enumerate() {
            let byte = bit / 8 % value.len();
            value[byte] ^= 1 << (bit % 8);
        }
    });
    let db = open();
    for key in (0..ROWS).map(item) {
        let error = refusal(&db, SHARD, &key);
        assert!(error.contains(&format!("state of shard 1, {key:?}: the value")), "{error}");
    }
    assert!(db.scrub(SHARD).unwrap_err().to_string().contains(&format!("{:?}", item(0))));
    assert!(db.export(SHARD, |_| Ok::<_, Error>(())).is_err());
}

#[tokio::test]
async fn swapped_values_and_plaintext_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    let (path, log_path) = (temp.path().join("state"), temp.path().join("log"));
    let ring = Ring::create(&path, &masters(temp.path()), false, 0).await.unwrap();
    let open = || StateDb::open_with(&path, STATE, Some(Arc::clone(&ring))).unwrap();
    put_items(&open(), SHARD, 0..5, CANARY);
    put_items(&open(), ShardId(2), 2..3, CANARY);
    edit(&path, |values| {
        values.swap(0, 1);
        // The same key in two shards.
        values.swap(2, 5);
        values[3] = record::encode_row(&Row::Item(Bytes::from_static(b"1"))).to_vec();
    });
    let db = open();
    for (shard, number) in [(SHARD, 0), (SHARD, 1), (SHARD, 2), (ShardId(2), 2)] {
        let expected = format!("shard {shard}, {:?}: the value fails authentication", item(number));
        assert!(refusal(&db, shard, &item(number)).contains(&expected), "{expected}");
    }
    assert!(refusal(&db, SHARD, &item(3)).contains("is not encrypted"));
    assert_eq!(db.latest(SHARD).get(&item(4)), Some(Row::Item(format!("{CANARY} 4").into())));
    drop(db);
    let error = StateDb::open(&path, STATE).unwrap_err().to_string();
    assert!(error.contains(&ring.listing().master), "{error}");

    let open = || LogDb::open_with(&log_path, LOG, Some(Arc::clone(&ring))).unwrap();
    append(&open().shard(SHARD).unwrap(), 1..5);
    edit(&log_path, |entries| entries.swap(1, 2));
    let error = open().shard(SHARD).unwrap_err().to_string();
    assert!(error.contains("log of shard 1, entry 2: the value fails authentication"), "{error}");
}

#[tokio::test]
async fn a_rewrite_keeps_concurrent_changes_and_leaves_no_plaintext() {
    let temp = tempfile::tempdir().unwrap();
    let (path, masters) = (temp.path().join("state"), masters(temp.path()));
    let (db, mut noise) = (StateDb::open(&path, STATE).unwrap(), noise());
    let text = [noise(), noise(), Bytes::from_static(CANARY.as_bytes()), noise()].concat();
    let chunk = (Key::Chunk(Digest([1; 32])), Row::Chunk(Chunk::new(text.into())));
    let mut batch = db.batch(SHARD);
    batch.put(chunk.0.clone(), chunk.1.clone());
    batch.commit(b"applied").unwrap();
    put_items(&db, SHARD, 0..ROWS, CANARY);
    db.flush().unwrap();
    drop(db);
    assert_eq!(revealing(&path), ["blob", "sst"]);

    let ring = Ring::create(&path, &masters, true, 0).await.unwrap();
    let db = StateDb::open_with(&path, STATE, Some(Arc::clone(&ring))).unwrap();
    let mut view = Some(db.view(SHARD));
    assert_eq!(db.count(1, &mut |_| true).unwrap().old, u64::from(ROWS) + 1);
    assert!(matches!(db.rewrite(1, &mut |_| false), Err(Error::Interrupted)));
    std::thread::scope(|threads| {
        threads
            .spawn(|| (0..ROWS).step_by(2).for_each(|number| put_items(&db, SHARD, number..=number, "new")));
        db.rewrite(1, &mut |_| true).unwrap();
    });
    assert_eq!(db.count(1, &mut |_| true).unwrap().old, 0);
    // The view still sees plaintext, so the purge has to wait for it.
    let mut release = |work: Work| {
        if work == Work::Waiting {
            drop(view.take());
            std::thread::park_timeout(std::time::Duration::from_millis(10));
        }
        true
    };
    db.purge(&mut release).unwrap();
    assert!(view.is_none());
    assert_eq!(revealing(&path), [""; 0]);

    ring.retire_before(1).await.unwrap();
    let copy = temp.path().join("copy");
    assert!(db.checkpoint(&copy).unwrap().iter().any(|file| file.name == "keys.json" && !file.immutable));
    let copy =
        StateDb::open_read_only_with(&copy, STATE, Ring::load(&copy, &masters).await.unwrap()).unwrap();
    assert_eq!(copy.scrub(SHARD).unwrap().digest, db.digest(SHARD).unwrap());
    assert_eq!(copy.latest(SHARD).get(&chunk.0), Some(chunk.1));
    for number in 0..ROWS {
        let text = format!("{} {number}", if number.is_multiple_of(2) { "new" } else { CANARY });
        assert_eq!(copy.latest(SHARD).get(&item(number)), Some(Row::Item(text.into())));
    }
}

#[tokio::test]
async fn a_log_moves_from_plaintext_to_one_key_and_then_the_next() {
    let temp = tempfile::tempdir().unwrap();
    let (path, masters) = (temp.path().join("log"), masters(temp.path()));
    append(&LogDb::open(&path, LOG).unwrap().shard(SHARD).unwrap(), 1..600);
    assert_eq!(revealing(&path), ["log"]);
    let ring = Ring::create(temp.path(), &masters, true, 0).await.unwrap();
    let db = LogDb::open_with(&path, LOG, Some(Arc::clone(&ring))).unwrap();
    let log = db.shard(SHARD).unwrap();
    wait(|done| log.truncate(500, done));
    for key in [1, 2] {
        assert_eq!(db.count(key, &mut |_| true).unwrap().old, 499);
        db.rewrite(key, &mut |_| true).unwrap();
        db.purge(&mut |_| true).unwrap();
        assert_eq!(revealing(&path), [""; 0]);
        ring.retire_before(key).await.unwrap();
        ring.rotate(0).await.unwrap();
    }
    drop((log, db));
    let db = LogDb::open_with(&path, LOG, Ring::load(temp.path(), &masters).await.unwrap()).unwrap();
    let entries = db.shard(SHARD).unwrap().read(1..600, usize::MAX).unwrap();
    assert_eq!(entries, (1..500).map(|index| format!("{CANARY} {index}")).collect::<Vec<_>>());
}

#[tokio::test]
async fn saved_orphans_are_encrypted_in_place() {
    let temp = tempfile::tempdir().unwrap();
    let ring = Ring::create(temp.path(), &masters(temp.path()), false, 0).await.unwrap();
    let (plain, lines) = (storage::orphans_file(temp.path(), "a"), format!("{CANARY}\n").repeat(50_000));
    fs::write(&plain, &lines).unwrap();
    storage::seal_orphans(temp.path(), &ring).unwrap();
    assert_eq!(revealing(temp.path()), [""; 0]);
    let (sealed, name) = storage::sealed_orphans(&plain);
    let frames = stream::Reader::new(ring, &name, fs::File::open(sealed).unwrap());
    assert_eq!(frames.flat_map(Result::unwrap).collect::<Vec<u8>>(), lines.as_bytes());
}
