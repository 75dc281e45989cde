//! Chunks in blob files.

use std::{collections::BTreeSet, ffi::OsString, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use ids::{Digest, ShardId, StepId};
use machine::{Chunk, Key, Read as _, Row, Tables as _};
use storage::{Exported, StateDb};

use crate::{
    full_disk::noise,
    state::{open, session},
};

const SHARD: ShardId = ShardId(0);
const CHUNK_BYTES: u64 = 100_000;

fn key(number: u8) -> Key {
    Key::Chunk(Digest([number; 32]))
}

/// Writes 100 chunks that cannot be compressed, and returns their texts.
fn put_chunks(db: &StateDb) -> Vec<Bytes> {
    let (mut batch, mut noise) = (db.batch(SHARD), noise());
    let texts: Vec<Bytes> = (0..100).map(|_| (0..10).flat_map(|_| noise()).collect()).collect();
    for (number, text) in (0u8..).zip(&texts) {
        batch.put(key(number), Row::Chunk(Chunk::new(text.clone())));
    }
    batch.commit(b"applied").unwrap();
    db.flush().unwrap();
    texts
}

fn delete_chunks(db: &StateDb, numbers: std::ops::Range<u8>) {
    let mut batch = db.batch(SHARD);
    numbers.for_each(|number| batch.delete(&key(number)));
    batch.commit(b"applied").unwrap();
    db.flush().unwrap();
}

pub(crate) fn blob_files(directory: &Path) -> BTreeSet<OsString> {
    let names = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "blob")).collect()
}

async fn reclaim_down_to(db: &StateDb, chunks: u64) {
    let is_freed = async || {
        db.reclaim().unwrap();
        (db.disk_bytes() < (chunks + 1) * CHUNK_BYTES).then_some(())
    };
    testkit::wait_until("the space to be freed", Duration::from_secs(30), is_freed).await.unwrap();
}

#[test]
fn a_directory_without_chunks_has_no_blob_files() {
    let temp = tempfile::tempdir().unwrap();
    let db = open(temp.path());
    db.reclaim().unwrap();
    let mut batch = db.batch(SHARD);
    batch.put(Key::Item(session(1), StepId::default(), 0), Row::Item(vec![b'1'; 200_000].into()));
    batch.commit(b"applied").unwrap();
    db.flush().unwrap();
    assert_eq!(blob_files(temp.path()), BTreeSet::new());
}

#[test]
fn a_blob_file_that_a_crash_has_cut_short_is_deleted() {
    let temp = tempfile::tempdir().unwrap();
    put_chunks(&open(temp.path()));
    let files = blob_files(temp.path());
    let whole = std::fs::read(temp.path().join(files.first().unwrap())).unwrap();
    std::fs::write(temp.path().join("000002.blob"), &whole[..whole.len() / 2]).unwrap();
    drop(open(temp.path()));
    assert_eq!(blob_files(temp.path()), files);
}

#[tokio::test]
async fn removed_chunks_free_the_disk_and_few_do_not_rewrite_the_others() {
    let temp = tempfile::tempdir().unwrap();
    let db = open(temp.path());
    let texts = put_chunks(&db);
    let files = blob_files(temp.path());
    assert!(!files.is_empty() && db.disk_bytes() >= 100 * CHUNK_BYTES);
    delete_chunks(&db, 0..5);
    db.reclaim().unwrap();
    assert_eq!(blob_files(temp.path()), files);

    delete_chunks(&db, 5..70);
    reclaim_down_to(&db, 30).await;
    assert!(db.view(SHARD).chunk(Digest([99; 32])).as_ref() == texts.last());
    assert_eq!(db.scrub(SHARD).unwrap().rows, 30);

    delete_chunks(&db, 70..100);
    drop(db);
    let db = open(temp.path());
    assert_eq!(db.scrub(SHARD).unwrap().rows, 0);
    reclaim_down_to(&db, 0).await;
}

#[tokio::test]
async fn snapshots_and_checkpoints_carry_chunks() {
    let temp = tempfile::tempdir().unwrap();
    let [db, other] = ["one", "other"].map(|name| Arc::new(open(&temp.path().join(name))));
    let texts = put_chunks(&db);
    let mut import = other.import(SHARD, Bytes::from_static(b"applied")).unwrap();
    let exported = db.export(SHARD, |part| match part {
        Exported::Rows(rows) => import.put(rows),
        Exported::Applied(_) => Ok(()),
    });
    exported.unwrap();
    import.install().unwrap();
    assert!(!blob_files(&temp.path().join("other")).is_empty());

    let files = db.checkpoint(&temp.path().join("copy")).unwrap();
    assert!(files.iter().any(|file| file.immutable && file.bytes >= 100 * CHUNK_BYTES));
    let copy = open(&temp.path().join("copy"));
    for carried in [&*other, &copy] {
        assert_eq!(carried.scrub(SHARD).unwrap().digest, db.digest(SHARD).unwrap());
        assert!(carried.view(SHARD).chunk(Digest([0; 32])).as_ref() == texts.first());
    }

    other.discard(SHARD, Bytes::from_static(b"applied")).unwrap();
    reclaim_down_to(&other, 0).await;
}

#[tokio::test]
async fn a_full_disk_gets_back_the_space_of_few_removed_chunks() {
    let temp = tempfile::tempdir().unwrap();
    let db = open(temp.path());
    let texts = put_chunks(&db);
    delete_chunks(&db, 0..10);
    let is_freed = async || {
        db.reclaim_all().unwrap();
        (db.disk_bytes() < 91 * CHUNK_BYTES).then_some(())
    };
    testkit::wait_until("the space to be freed", Duration::from_secs(30), is_freed).await.unwrap();
    assert!(db.view(SHARD).chunk(Digest([99; 32])).as_ref() == texts.last());
}
