//! Rows in memory, by key.

use std::{collections::BTreeSet, ops::Range};

use hashbrown::DefaultHashBuilder;
use indexmap::{IndexMap, map::Entry};
use machine::Key;

/// Number of ranges that are read by looking at every key. Sorting costs as much as about ten of them.
const UNSORTED_RANGES_MAX: usize = 8;

/// A hash map that can also be read in key order.
///
/// Every command reads and writes a dozen rows by their keys. Ranges are mostly read now and then, by polls for due
/// schedules and timers, but a single command may read thousands. So the keys are sorted only after several ranges, and
/// stay sorted from then on.
#[derive(Debug)]
pub(crate) struct RowMap<V> {
    /// In the order of their insertion, which keeps the rows of a command in neighbouring cache lines. A plain hash
    /// table would scatter them over most of a megabyte.
    rows: IndexMap<Key, V, DefaultHashBuilder>,
    /// All keys, once several ranges were read.
    sorted: Option<BTreeSet<Key>>,
    ranges_read: usize,
}

impl<V> Default for RowMap<V> {
    fn default() -> Self {
        Self { rows: IndexMap::default(), sorted: None, ranges_read: 0 }
    }
}

impl<V> RowMap<V> {
    /// Removes all rows, and keeps room for about `room_max` at most.
    pub(crate) fn clear(&mut self, room_max: usize) {
        self.rows.clear();
        self.rows.shrink_to(room_max);
        (self.sorted, self.ranges_read) = (None, 0);
    }

    pub(crate) fn reserve(&mut self, rows: usize) {
        self.rows.reserve(rows);
    }

    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.rows.capacity()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&V> {
        self.rows.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &Key) -> Option<&mut V> {
        self.rows.get_mut(key)
    }

    /// Replaces the value of a key, with a single lookup. `None` stands for no value, before and afterwards.
    pub(crate) fn update(&mut self, key: Key, update: impl FnOnce(&Key, Option<&V>) -> Option<V>) {
        match self.rows.entry(key) {
            Entry::Occupied(mut entry) => match update(entry.key(), Some(entry.get())) {
                Some(value) => *entry.get_mut() = value,
                None => {
                    if let Some(sorted) = &mut self.sorted {
                        sorted.remove(entry.key());
                    }
                    entry.swap_remove();
                }
            },
            Entry::Vacant(entry) => {
                let Some(value) = update(entry.key(), None) else { return };
                if let Some(sorted) = &mut self.sorted {
                    sorted.insert(entry.key().clone());
                }
                entry.insert(value);
            }
        }
    }

    pub(crate) fn get_or_insert(&mut self, key: Key, value: V) -> &mut V {
        self.rows.entry(key).or_insert_with_key(|key| {
            if let Some(sorted) = &mut self.sorted {
                sorted.insert(key.clone());
            }
            value
        })
    }

    /// The rows in a range of keys, in order.
    pub(crate) fn range(&mut self, range: &Range<Key>) -> Vec<(&Key, &V)> {
        let Self { rows, sorted, ranges_read } = self;
        *ranges_read += 1;
        if *ranges_read <= UNSORTED_RANGES_MAX {
            let mut found: Vec<_> = rows.iter().filter(|(key, _)| range.contains(key)).collect();
            found.sort_unstable_by_key(|(key, _)| *key);
            return found;
        }
        let sorted = sorted.get_or_insert_with(|| rows.keys().cloned().collect());
        assert_eq!(sorted.len(), rows.len(), "the sorted keys are out of date");
        let keys = sorted.range(range.start.clone()..range.end.clone());
        keys.filter_map(|key| rows.get_key_value(key)).collect()
    }

    /// All rows, in any order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &V)> {
        self.rows.iter()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.rows.keys()
    }

    pub(crate) fn into_rows(self) -> impl Iterator<Item = (Key, V)> {
        self.rows.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ids::NamespaceId;
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Key {
        Key::Namespace(NamespaceId(number.into()))
    }

    proptest! {
    #[test]
    fn it_equals_a_b_tree(changes in proptest::collection::vec((0u8..30, 0u8..6), 0..200)) {
        let (mut map, mut expected) = (RowMap::default(), BTreeMap::new());
        for (number, change) in changes {
            match change {
                0 => {
                    let inserted = expected.entry(key(number)).or_insert(0);
                    prop_assert_eq!(map.get_or_insert(key(number), 0), inserted);
                }
                1..3 => {
                    map.update(key(number), |_, _| Some(change));
                    expected.insert(key(number), change);
                }
                3 => {
                    map.update(key(number), |_, _| None);
                    expected.remove(&key(number));
                }
                4 => {
                    let range = key(number)..key(number + 7);
                    let found = map.range(&range);
                    prop_assert_eq!(found, expected.range(range).collect::<Vec<_>>());
                }
                _ if number == 0 => {
                    let all: BTreeMap<_, _> = std::mem::take(&mut map).into_rows().collect();
                    prop_assert_eq!(all, std::mem::take(&mut expected));
                }
                _ if number == 1 => {
                    map.clear(4);
                    expected.clear();
                }
                _ => prop_assert_eq!(map.get(&key(number)), expected.get(&key(number))),
            }
            prop_assert_eq!(map.len(), expected.len());
        }
    }
    }
}
