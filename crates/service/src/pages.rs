//! Pages of what a tenant has under names. The cursor is the last name.

use std::ops::Range;

use itertools::Itertools as _;
use machine::{Key, Read, Row, rows_in_pages};

/// Rows that are read from a shard beyond its even share of a page, so that few shards are asked twice.
const SPARE_ROWS: usize = 3;

/// The keys of a tenant's names that follow `after`.
pub(crate) fn names_after(
    key: impl Fn(String, String) -> Key,
    tenant: &str,
    after: Option<&str>,
) -> Range<Key> {
    let from = after.map_or_else(String::new, |after| format!("{after}\0"));
    key(tenant.to_owned(), from)..key(format!("{tenant}\0"), String::new())
}

/// The first `limit` items of all shards together, and the name of the last if more may follow.
///
/// It costs about as much as its items do, however many shards there are and whatever follows the page.
pub(crate) fn merged<R: Read, T>(
    shards: &[R],
    keys: Range<Key>,
    limit: usize,
    read: impl Fn(&R, (Key, Row)) -> Option<(String, T)>,
) -> (Vec<T>, Option<String>) {
    let share = limit / shards.len().max(1) + SPARE_ROWS;
    let mut rows = shards
        .iter()
        .map(move |shard| rows_in_pages(shard, keys.clone(), share).map(move |row| (shard, row)))
        .kmerge_by(|(_, (one, _)): &(&R, (Key, Row)), (_, (other, _)): &(&R, (Key, Row))| one < other);
    let found: Vec<_> = rows.by_ref().filter_map(|(shard, row)| read(shard, row)).take(limit).collect();
    let last = rows.next().and_then(|_| found.last()).map(|(name, _)| name.clone());
    (found.into_iter().map(|(_, item)| item).collect(), last)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use machine::{MemoryTables, Tables as _};
    use proptest::prelude::*;

    use super::*;

    #[derive(Default)]
    struct Shard {
        tables: MemoryTables,
        reads: Cell<usize>,
    }

    impl Read for Shard {
        fn get(&self, key: &Key) -> Option<Row> {
            self.tables.get(key)
        }

        fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
            let rows = self.tables.scan(from, to, limit);
            self.reads.update(|reads| reads + rows.len());
            rows
        }
    }

    /// Puts a name into each of these shards, and follows the cursors. Returns the number of rows that were read.
    fn list(places: &[usize], limit: usize) -> usize {
        let mut shards: [Shard; 24] = Default::default();
        let names: Vec<String> = (0..places.len()).map(|number| format!("{number:05}")).collect();
        for (name, place) in names.iter().zip(places) {
            for tenant in ["s", "t", "t2"] {
                shards[*place].tables.put(Key::Schedule(tenant.into(), name.clone()), Row::Present);
            }
        }
        let (mut listed, mut after, described) = (Vec::new(), None, Cell::new(0));
        loop {
            let keys = names_after(Key::Schedule, "t", after.as_deref());
            let (page, next) = merged(&shards, keys, limit, |_, (key, _)| {
                described.update(|count| count + 1);
                if let Key::Schedule(_, name) = key { Some((name.clone(), name)) } else { None }
            });
            assert!(page.len() == limit || next.is_none() && page.len() < limit);
            listed.extend(page);
            let Some(next) = next else { break };
            after = Some(next);
        }
        assert_eq!((&listed, described.get()), (&names, names.len()));
        shards.iter().map(|shard| shard.reads.get()).sum()
    }

    #[test]
    fn a_list_reads_rows_in_proportion_to_its_length() {
        for len in [100, 1_000, 10_000] {
            let reads = list(&(0..len).map(|number| number % 24).collect::<Vec<_>>(), 100);
            assert!(reads <= 2 * len, "{reads} rows for {len} names");
        }
    }

    proptest! {
        #[test]
        fn pages_have_every_name_once_however_the_shards_share_them(
            places in (1..=24_usize).prop_flat_map(|shards| prop::collection::vec(0..shards, 0..80)),
            limit in 1..40_usize,
        ) {
            list(&places, limit);
        }
    }
}
