//! Tables whose rows are deleted from the front, such as timers.

use std::sync::Arc;

use bytes::Bytes;
use ids::{Digest, NamespaceId, ShardId, Timestamp};
use machine::{Key, MemoryTables, MemoryTimerKind, Read as _, Row, Tables as _, TimerKind};
use proptest::prelude::*;

use crate::state::{open, session};

const SHARD: ShardId = ShardId(0);
/// The key for a time, in each of the queues.
const QUEUES: [fn(u64) -> Key; 4] = [
    |at| Key::Timer(Timestamp(at), session(1), TimerKind::Retention),
    |at| Key::MemoryTimer(Timestamp(at), NamespaceId(1), MemoryTimerKind::Deleted),
    |at| Key::ScheduleSlot(Timestamp(at), "tenant".into(), "name".into()),
    |at| Key::ChunkTimer(Timestamp(at), Digest([1; 32])),
];

#[test]
fn imported_rows_are_found_where_there_were_none() {
    let temp = tempfile::tempdir().unwrap();
    let (db, key) = (Arc::new(open(temp.path())), QUEUES[0]);
    let scan = || db.latest(SHARD).scan(&key(0), &key(9), 1);
    assert_eq!(scan(), []);
    let mut import = db.import(SHARD, Bytes::new()).unwrap();
    import.put([(storage::encode_key(&key(5)).into(), record::encode_row(&Row::Present))]).unwrap();
    import.install().unwrap();
    assert_eq!(scan(), [(key(5), Row::Present)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Unlike real queues, these change and are read anywhere.
    #[test]
    fn scans_miss_no_row(ops in proptest::collection::vec((0..8, 0..QUEUES.len(), 0..12u64, 0..12u64), 400)) {
        let temp = tempfile::tempdir().unwrap();
        let (db, mut expected) = (open(temp.path()), MemoryTables::default());
        for (op, queue, at, len) in ops {
            let (key, to, mut batch) = (QUEUES[queue](at), QUEUES[queue](at + len), db.batch(SHARD));
            match op {
                0 => {
                    expected.put(key.clone(), Row::Present);
                    batch.put(key, Row::Present);
                }
                1..4 => {
                    expected.delete(&key);
                    batch.delete(&key);
                }
                4 => db.write_out(SHARD).unwrap(),
                5 => prop_assert_eq!(batch.scan(&key, &to, 2), expected.scan(&key, &to, 2)),
                _ => prop_assert_eq!(db.latest(SHARD).scan(&key, &to, 2), expected.scan(&key, &to, 2)),
            }
            batch.commit(b"").unwrap();
        }
    }
}
