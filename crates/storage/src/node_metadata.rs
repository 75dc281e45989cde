//! Node metadata: key-value pairs stored beside the state of the shards, but not part of any shard, digest or
//! snapshot.
//!
//! Like the state, it has no write-ahead log, and both are flushed together: a crash rolls them back to the
//! same point.

use bytes::Bytes;
use rocksdb::{Direction, IteratorMode, WriteBatch};

use crate::{Error, StateDb};

/// Key prefix of node metadata.
const PREFIX: &[u8] = b"\xffn";

/// An entry of the node's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataEntry {
    /// Key of the entry.
    pub key: Bytes,
    /// Its value; `None` deletes the entry.
    pub value: Option<Bytes>,
}

impl MetadataEntry {
    /// Key of the record of when this node was running. The keys of measurements begin with another letter.
    pub const PRESENCE_KEY: &[u8] = b"presence";
}

impl StateDb {
    /// Writes and deletes metadata entries atomically.
    ///
    /// # Errors
    ///
    /// The write fails.
    pub fn put_node_metadata(&self, entries: Vec<MetadataEntry>) -> Result<(), Error> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        for MetadataEntry { key, value } in entries {
            let key = [PREFIX, &key].concat();
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        self.write(batch)
    }

    /// All metadata entries of the node.
    ///
    /// # Errors
    ///
    /// The read fails.
    pub fn node_metadata(&self) -> Result<Vec<MetadataEntry>, Error> {
        let mut entries = Vec::new();
        for item in self.db.iterator(IteratorMode::From(PREFIX, Direction::Forward)) {
            let (key, value) = item?;
            let Some(key) = key.strip_prefix(PREFIX) else { break };
            entries.push(MetadataEntry { key: Bytes::copy_from_slice(key), value: Some(Bytes::from(value)) });
        }
        Ok(entries)
    }
}
