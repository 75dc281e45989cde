//! Estimates how much of the state database each shard takes.

use std::collections::BTreeMap;

use ids::ShardId;
use machine::Read as _;
use rocksdb::Range;

use crate::{StateDb, keys};

/// The estimated size of a shard. Rows that are not flushed yet do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardSize {
    /// On disk.
    pub stored_bytes: u64,
    /// In a snapshot, which is not compressed.
    pub snapshot_bytes: u64,
}

/// How well the tables were compressed when they had a certain size.
#[derive(Clone, Copy)]
pub(crate) struct Compression {
    table_bytes: u64,
    raw_and_compressed: (u64, u64),
}

fn scale(bytes: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(bytes) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

impl StateDb {
    /// The sizes of the given shards, which must be all that have rows here.
    ///
    /// Blob files do not tell whose values they hold. Shards count their chunks themselves, and the other blobs are
    /// taken to be spread like the tables.
    #[must_use]
    pub fn shard_sizes(&self, shards: &[ShardId]) -> BTreeMap<ShardId, ShardSize> {
        let bounds = |shard: &ShardId| {
            let incarnation = self.incarnation(*shard);
            (keys::prefix(*shard, incarnation), keys::after(*shard, incarnation))
        };
        let bounds: Vec<_> = shards.iter().map(bounds).collect();
        let ranges: Vec<_> = bounds.iter().map(|(from, to)| Range::new(from, to)).collect();
        let tables = self.db.get_approximate_sizes(&ranges);
        let chunks: Vec<u64> = shards.iter().map(|shard| self.latest(*shard).shard().chunk_bytes).collect();
        let (all_tables, packs) =
            (tables.iter().sum(), self.blob_bytes().saturating_sub(chunks.iter().sum()));
        let (raw, compressed) = self.table_compression().unwrap_or((1, 1));
        let size = |(tables, chunks): (u64, u64)| {
            let rows = tables + scale(packs, tables, all_tables);
            ShardSize { stored_bytes: rows + chunks, snapshot_bytes: scale(rows, raw, compressed) + chunks }
        };
        shards.iter().copied().zip(tables.into_iter().zip(chunks).map(size)).collect()
    }

    /// The bytes of the keys and values in all tables, before and after compression.
    ///
    /// Measured again only once their size has changed by an eighth, because that reads every table that is not open.
    fn table_compression(&self) -> Option<(u64, u64)> {
        let (table_bytes, mut known) = (self.table_bytes(), self.compression.lock());
        if known.is_none_or(|known| known.table_bytes.abs_diff(table_bytes) > table_bytes / 8) {
            *known = self
                .measure_compression()
                .map(|raw_and_compressed| Compression { table_bytes, raw_and_compressed });
        }
        known.map(|known| known.raw_and_compressed)
    }

    fn measure_compression(&self) -> Option<(u64, u64)> {
        let properties = self.db.property_value("rocksdb.aggregated-table-properties").ok()??;
        let number = |name: &str| -> Option<u64> {
            properties.split(';').find_map(|field| field.trim().strip_prefix(name)?.parse().ok())
        };
        let raw = number("raw key size=")? + number("raw value size=")?;
        Some((raw, number("data block size=").filter(|bytes| *bytes > 0)?))
    }
}
