//! RocksDB storage: log database, state database, key encoding, write batches, data directory.
//!
//! Each node has two databases. The **log** ([`LogDb`]) holds the Raft logs of all shards: one writer thread
//! merges all queued operations into one batch with one fsync, then runs their callbacks. The **state**
//! ([`StateDb`]) has no write-ahead log: every batch records its position in the Raft log, and entries whose
//! rows a crash loses are applied again. Recent rows can therefore stay buffered in memory.
//!
//! - **Invariant:** a log callback reports success only after its bytes are synced. Callbacks run in queue order.
//! - **Invariant:** rows and the applied position are written in one batch to one column family, so a crash
//!   preserves a prefix of the applied entries.
//! - **Invariant:** if the disk refuses a write of the log, the writer reopens the database and tries again. Callers
//!   wait, and are never told of a failure.
//! - **Invariant:** no process opens a directory that has the file `condemned`.
//! - **Not here:** Raft, tokio, the semantics of rows.

mod batch;
mod blobs;
mod buffer;
mod cache;
mod call_journal;
mod checkpoint;
mod descriptors;
mod digest;
mod directory;
mod empty_ranges;
mod error;
mod journal;
mod keys;
mod log;
mod node_metadata;
mod orphans;
mod pack;
mod properties;
mod recent;
mod reclaim;
mod remote;
mod removal;
mod retirement;
mod rewrite;
mod row_map;
mod rows;
mod sealing;
mod set_aside;
mod shard_sizes;
mod snapshot;
mod state;
mod view;
mod write;

pub use batch::Batch;
pub use call_journal::{CallJournal, CallSlot, UnrecordedCall};
pub use checkpoint::CheckpointFile;
pub use digest::{RowDigest, ScrubResult};
pub use directory::{Directory, Identity};
pub use error::Error;
pub use journal::{ActiveEvaluation, EvaluationJournal, Suspect};
pub use keys::{decode_key, encode_key};
pub use log::{Done, LogDb, LogOptions, LogState, ShardLog};
pub use node_metadata::MetadataEntry;
pub use orphans::{seal_orphans, sealed_orphans};
pub use properties::PROPERTIES;
pub use remote::RemoteRows;
pub use rewrite::{Census, Pace, Rewrite, Work};
pub use set_aside::{Rejoin, SetAside, orphans_file};
pub use shard_sizes::ShardSize;
pub use snapshot::{Exported, Import, row_checksum};
pub use state::{StateDb, StateOptions, flush_bytes};
pub use view::{Latest, View};

/// Free bytes on the file system that holds `path`.
///
/// # Errors
///
/// The `statvfs` call fails.
pub fn free_bytes(path: &std::path::Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Size in bytes of the file system that holds `path`.
///
/// # Errors
///
/// The `statvfs` call fails.
pub fn file_system_bytes(path: &std::path::Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
}

/// Encoded size of a row in bytes, including its envelope but not its key.
#[must_use]
pub fn row_len(row: &machine::Row) -> usize {
    record::encode_row(row).len()
}
