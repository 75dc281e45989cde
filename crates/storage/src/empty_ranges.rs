//! Ranges of keys in which the database has no rows.
//!
//! Tables of timers are queues: scans begin at their front, where rows keep being deleted. `RocksDB` steps over the
//! tombstone of every deleted row until a compaction drops it, so each scan would take longer than the last. Instead,
//! a scan resumes where the last one found its first row.

use std::ops::Range;

use machine::Key;

/// For each queue of a shard, a range without stored rows. Buffered rows do not count.
#[derive(Default)]
pub(crate) struct EmptyRanges([Option<Range<Key>>; 8]);

/// The number of the queue that a key belongs to, if its table is one.
fn queue_of(key: &Key) -> Option<usize> {
    match key {
        Key::Timer(..) => Some(0),
        Key::MemoryTimer(..) => Some(1),
        Key::ScheduleSlot(..) => Some(2),
        Key::Expired(..) => Some(3),
        Key::ChunkTimer(..) => Some(4),
        Key::ConversationTimer(..) => Some(5),
        Key::IdempotencyTimer(..) => Some(6),
        Key::KeySpendTimer(..) => Some(7),
        _ => None,
    }
}

/// Whether a key belongs to a queue.
pub(crate) fn is_queue(key: &Key) -> bool {
    queue_of(key).is_some()
}

impl EmptyRanges {
    /// The first key, at or after `from`, that may have a stored row.
    pub(crate) fn skip<'a>(&'a self, from: &'a Key) -> &'a Key {
        let known = queue_of(from).and_then(|queue| self.0[queue].as_ref());
        known.filter(|known| known.contains(from)).map_or(from, |known| &known.end)
    }

    /// Records that no row is stored in `from..to`. Keeps only the range at the front of a queue.
    pub(crate) fn found_empty(&mut self, from: &Key, to: &Key) {
        let Some(queue) = queue_of(from).filter(|queue| queue_of(to) == Some(*queue)) else { return };
        match &mut self.0[queue] {
            Some(known) if known.start <= *from => {
                if (from..to).contains(&&known.end) {
                    known.end = to.clone();
                }
            }
            known => *known = Some(from.clone()..to.clone()),
        }
    }

    /// Records that a row was stored.
    pub(crate) fn stored(&mut self, key: &Key) {
        if let Some(known) = queue_of(key).and_then(|queue| self.0[queue].as_mut())
            && known.contains(key)
        {
            known.end = key.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use ids::{SessionId, ShardId, Timestamp};
    use machine::{Read as _, Row, Tables as _, TimerKind};

    use super::*;
    use crate::{StateDb, StateOptions, keys};

    #[test]
    fn scans_do_not_return_to_deleted_timers() {
        let temp = tempfile::tempdir().unwrap();
        let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
        let (db, shard) = (StateDb::open(temp.path(), options).unwrap(), ShardId(0));
        let timer = |at| Key::Timer(Timestamp(at), SessionId::default(), TimerKind::Retention);
        for at in 1..10 {
            let mut batch = db.batch(shard);
            batch.delete(&timer(at - 1));
            batch.put(timer(at), Row::Present);
            batch.commit(b"").unwrap();
            db.write_out(shard).unwrap();
            let expected = [(timer(at), Row::Present)];
            assert_eq!(db.batch(shard).scan(&timer(0), &timer(10), 1), expected);

            // Any scan that reads the place of the tombstone again fails on this.
            let deleted = keys::stored_key(keys::prefix(shard, 0), &timer(at - 1));
            db.db.put(deleted, "not a row").unwrap();
            assert_eq!(db.latest(shard).scan(&timer(0), &timer(10), 1), expected);
        }
    }
}
