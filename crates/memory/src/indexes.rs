//! The indexes that a node keeps.
//!
//! Most are in a cache of bounded size. Building a large index takes seconds, and as much memory as keeping it, so the
//! large ones that were searched last are kept even if the cache has no room for them.

use std::collections::VecDeque;

use ids::{NamespaceId, ShardId};
use parking_lot::Mutex;
use quick_cache::{DefaultHashBuilder, Weighter, sync, sync::DefaultLifecycle};

/// Smallest memory that an index counts for, in bytes, so that their number is limited as well.
const INDEX_BYTES_MIN: u64 = 1_024;
/// So few that the cache does not divide its memory into parts, of which each would only have room for small indexes.
const INDEXES_EXPECTED: usize = 32;
/// Number of large indexes that are kept regardless of the limit.
const KEPT_MAX: usize = 2;
/// An index is large if fewer than this many of its size fit into the limit.
const LARGE_SHARE: u64 = 8;
/// Number of dropped large indexes that are recognized when they are built again.
const DROPPED_MAX: usize = 64;

type Key = (ShardId, NamespaceId);

/// Why the operator should raise the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// An index alone has become larger than the limit.
    Exceeds,
    /// A large index had to be built again, because others had displaced it.
    Rebuilt,
}

/// Indexes, each with the memory that it took when it was inserted.
pub(crate) struct Indexes<T> {
    cache: sync::Cache<Key, (T, u64), Size>,
    large: Mutex<Large<T>>,
    bytes_max: u64,
}

struct Large<T> {
    /// The one that was searched last comes first.
    kept: VecDeque<(Key, (T, u64))>,
    dropped: VecDeque<Key>,
}

#[derive(Debug, Clone)]
struct Size;

impl<T> Weighter<Key, (T, u64)> for Size {
    fn weight(&self, _: &Key, (_, bytes): &(T, u64)) -> u64 {
        INDEX_BYTES_MIN.max(*bytes)
    }
}

impl<T: Clone> Indexes<T> {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let (hashes, lifecycle) = (DefaultHashBuilder::default(), DefaultLifecycle::default());
        let cache = sync::Cache::with(INDEXES_EXPECTED, bytes_max, Size, hashes, lifecycle);
        Self {
            cache,
            large: Mutex::new(Large { kept: VecDeque::new(), dropped: VecDeque::new() }),
            bytes_max,
        }
    }

    /// The memory of all indexes.
    pub(crate) fn bytes(&self) -> u64 {
        let large = self.large.lock();
        let uncached = large.kept.iter().filter(|(key, _)| !self.cache.contains_key(key));
        self.cache.weight() + uncached.map(|(_, (_, bytes))| bytes).sum::<u64>()
    }

    /// An index. The caller is about to use it.
    pub(crate) fn get(&self, key: &Key) -> Option<T> {
        let mut large = self.large.lock();
        let kept = large.kept.iter().position(|(kept, _)| kept == key);
        if let Some(entry) = kept.and_then(|position| large.kept.remove(position)) {
            large.kept.push_front(entry);
            return large.kept.front().map(|(_, (index, _))| index.clone());
        }
        drop(large);
        self.cache.get(key).map(|(index, _)| index)
    }

    /// Inserts an index that has changed its size from `before` to `bytes`. A new one had the size 0.
    pub(crate) fn insert(&self, key: Key, index: T, (before, bytes): (u64, u64)) -> Option<Shortage> {
        if bytes > self.bytes_max {
            self.cache.remove(&key);
        } else {
            self.cache.insert(key, (index.clone(), bytes));
        }
        let mut large = self.large.lock();
        large.kept.retain(|(kept, _)| *kept != key);
        if bytes <= self.bytes_max / LARGE_SHARE {
            return None;
        }
        let is_rebuilt = before == 0 && large.dropped.contains(&key);
        large.dropped.retain(|dropped| *dropped != key);
        large.kept.push_front((key, (index, bytes)));
        let displaced = if large.kept.len() > KEPT_MAX { large.kept.pop_back() } else { None };
        if let Some((key, _)) = &displaced {
            large.dropped.push_front(*key);
            large.dropped.truncate(DROPPED_MAX);
        }
        // Freeing an index takes a while, and no search should wait for that.
        drop(large);
        drop(displaced);
        if is_rebuilt {
            return Some(Shortage::Rebuilt);
        }
        (before <= self.bytes_max && self.bytes_max < bytes).then_some(Shortage::Exceeds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1 << 20;

    /// Searches a namespace. Returns `None` if its index was there, or else what building it has reported.
    fn search(indexes: &Indexes<()>, namespace: u64, bytes: u64) -> Option<Vec<Shortage>> {
        let key = (ShardId(0), NamespaceId(namespace));
        indexes.get(&key).is_none().then(|| indexes.insert(key, (), (0, bytes)).into_iter().collect())
    }

    #[test]
    fn two_indexes_beyond_the_limit_are_kept_and_a_third_is_reported() {
        let indexes = Indexes::new(LIMIT);
        for namespace in [1, 2] {
            assert_eq!(search(&indexes, namespace, 2 * LIMIT), Some(vec![Shortage::Exceeds]));
        }
        assert_eq!(search(&indexes, 9, 100), Some(Vec::new()));
        for namespace in [1, 2, 9, 1, 2] {
            assert_eq!(search(&indexes, namespace, 2 * LIMIT), None, "{namespace}");
        }
        assert_eq!(search(&indexes, 3, 2 * LIMIT), Some(vec![Shortage::Exceeds]));
        assert_eq!(search(&indexes, 1, 2 * LIMIT), Some(vec![Shortage::Rebuilt]));
    }

    #[test]
    fn two_indexes_that_only_fit_alone_do_not_displace_each_other() {
        let indexes = Indexes::new(LIMIT);
        let built =
            [1, 2, 1, 2, 1].into_iter().filter_map(|namespace| search(&indexes, namespace, LIMIT * 2 / 3));
        assert_eq!(built.count(), 2);
    }
}
