//! The tables as the replay of an import in stages sees them.
//!
//! The details of a session are only found through its row, so they go to their final keys at once. Whatever would make
//! the session visible or active, such as its row, its pending work and its timers, is kept under [`Key::Staged`].
//! Writes are collected in memory, so that a stage that is refused halfway changes nothing.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};
use core::{cell::Cell, ops::Range};

use ids::SessionId;

use crate::{Key, Read, Row, Tables, limits};

/// Rows to put, and keys to delete.
pub(crate) type Changes = BTreeMap<Key, Option<Row>>;

pub(crate) struct Staging<'a> {
    /// Not generic, because `apply` would then be instantiated for ever deeper stagings.
    base: &'a dyn Read,
    id: SessionId,
    changes: Changes,
    /// Rows scanned or written.
    visited: Cell<usize>,
}

/// The keys of all staged rows of a session.
pub(crate) fn staged_keys(id: SessionId) -> Range<Key> {
    Key::Staged(id, Box::new(Key::Shard))..Key::Staged(id.successor(), Box::new(Key::Shard))
}

/// Whether an import in stages has taken an id.
pub(crate) fn is_staged(tables: &impl Read, id: SessionId) -> bool {
    tables.shard().imports > 0 && tables.get(&Key::Import(id)).is_some()
}

/// Deletes the row of an import.
pub(crate) fn remove_import(tables: &mut impl Tables, id: SessionId) {
    tables.delete(&Key::Import(id));
    let mut shard = tables.shard();
    shard.imports = shard.imports.saturating_sub(1);
    tables.put(Key::Shard, Row::Shard(Box::new(shard)));
}

impl<'a> Staging<'a> {
    pub(crate) fn new(base: &'a dyn Read, id: SessionId) -> Self {
        Self { base, id, changes: Changes::new(), visited: Cell::new(0) }
    }

    /// Whether the stage has held up its shard for long enough.
    pub(crate) fn is_full(&self) -> bool {
        self.visited.get() >= limits::STAGE_ROWS
    }

    /// What to write to the tables. Most pending work and timers of a replay come and go within a stage.
    pub(crate) fn into_changes(self) -> Changes {
        let Self { base, mut changes, .. } = self;
        changes.retain(|key, row| row.is_some() || base.get(key).is_some());
        changes
    }

    fn stored_key(&self, key: &Key) -> Key {
        let is_shared = matches!(key, Key::Shard | Key::Definition(_) | Key::Unreferenced(_));
        if is_shared || key.detail_of().is_some() {
            key.clone()
        } else {
            Key::Staged(self.id, Box::new(key.clone()))
        }
    }

    fn change(&mut self, key: &Key, row: Option<Row>) {
        // A replayed start is not one of this shard.
        if *key != Key::Shard {
            *self.visited.get_mut() += 1;
            let key = self.stored_key(key);
            self.changes.insert(key, row);
        }
    }
}

impl Read for Staging<'_> {
    fn get(&self, key: &Key) -> Option<Row> {
        let key = self.stored_key(key);
        self.changes.get(&key).map_or_else(|| self.base.get(&key), Clone::clone)
    }

    /// Both keys must belong to the same table.
    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        let (from, to) = (self.stored_key(from), self.stored_key(to));
        if from >= to {
            return Vec::new();
        }
        let changed: Vec<_> = self.changes.range(from.clone()..to.clone()).collect();
        // Each change may hide a stored row.
        let stored = self.base.scan(&from, &to, limit.saturating_add(changed.len()));
        self.visited.set(self.visited.get() + stored.len() + changed.len());
        let mut rows: BTreeMap<Key, Row> = stored.into_iter().collect();
        for (key, row) in changed {
            match row {
                Some(row) => rows.insert(key.clone(), row.clone()),
                None => rows.remove(key),
            };
        }
        let unstaged = |(key, row): (Key, Row)| match key {
            Key::Staged(_, inner) => (*inner, row),
            key => (key, row),
        };
        rows.into_iter().take(limit).map(unstaged).collect()
    }
}

impl Tables for Staging<'_> {
    fn put(&mut self, key: Key, row: Row) {
        self.change(&key, Some(row));
    }

    fn delete(&mut self, key: &Key) {
        self.change(key, None);
    }

    fn is_replay(&self) -> bool {
        true
    }
}
