//! Tables in a `BTreeMap`, for replays and tests.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{Key, Read, Row, Tables};

/// In-memory tables.
#[derive(Debug, Clone, Default)]
pub struct MemoryTables {
    rows: BTreeMap<Key, Row>,
    is_replay: bool,
}

impl MemoryTables {
    pub(crate) fn for_replay() -> Self {
        Self { rows: BTreeMap::new(), is_replay: true }
    }

    /// All rows, in key order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Key, &Row)> {
        self.rows.iter()
    }
}

impl Read for MemoryTables {
    fn get(&self, key: &Key) -> Option<Row> {
        self.rows.get(key).cloned()
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        if from >= to {
            return Vec::new();
        }
        self.rows
            .range(from.clone()..to.clone())
            .take(limit)
            .map(|(key, row)| (key.clone(), row.clone()))
            .collect()
    }
}

impl Tables for MemoryTables {
    fn put(&mut self, key: Key, row: Row) {
        self.rows.insert(key, row);
    }

    fn delete(&mut self, key: &Key) {
        self.rows.remove(key);
    }

    fn expect_none(&mut self, key: &Key) {
        debug_assert!(!self.rows.contains_key(key), "{key:?} already has a row");
    }

    fn is_replay(&self) -> bool {
        self.is_replay
    }
}
