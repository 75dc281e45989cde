//! Checkpoints: consistent copies of the state database on the same disk.
//!
//! Table and blob files are immutable, so a checkpoint shares them through hard links.

use std::{fs, path::Path};

use bytes::Bytes;
use ids::ShardId;
use keyring::Ring;
use rocksdb::checkpoint::Checkpoint;

use crate::{Error, StateDb, state::applied_key};

/// A file of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointFile {
    /// File name.
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
    /// Whether the file never changes and the database never reuses its name.
    pub immutable: bool,
}

impl StateDb {
    /// Flushes the state, and copies it to a new directory on the same disk. If it is encrypted, its ring is one of
    /// the files.
    ///
    /// # Errors
    ///
    /// The directory exists, or a write fails.
    pub fn checkpoint(&self, to: &Path) -> Result<Vec<CheckpointFile>, Error> {
        loop {
            let ring = self.ring().map(Ring::wrapped);
            self.flush()?;
            Checkpoint::new(&self.db)?.create_checkpoint(to)?;
            // If a key was added or retired meanwhile, neither ring is sure to open all of the files.
            if ring == self.ring().map(Ring::wrapped) {
                ring.map_or(Ok(()), |ring| ring.save(to))?;
                break;
            }
            fs::remove_dir_all(to).map_err(Error::io(to))?;
        }
        let mut files = Vec::new();
        for entry in fs::read_dir(to).map_err(Error::io(to))? {
            let entry = entry.map_err(Error::io(to))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let bytes = entry.metadata().map_err(Error::io(to))?.len();
            let immutable = Path::new(&name)
                .extension()
                .is_some_and(|extension| extension == "sst" || extension == "blob");
            files.push(CheckpointFile { name, bytes, immutable });
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files)
    }

    /// Globally unique id of this database.
    ///
    /// # Errors
    ///
    /// The id cannot be read.
    pub fn database_id(&self) -> Result<String, Error> {
        let path = self.db.path().join("IDENTITY");
        Ok(fs::read_to_string(&path).map_err(Error::io(&path))?.trim().to_owned())
    }

    /// Resets the applied position of a shard that starts with a new log.
    ///
    /// The record is durable when this returns.
    ///
    /// # Errors
    ///
    /// A write or the flush fails.
    pub fn reset_applied(&self, shard: ShardId, applied: &Bytes) -> Result<(), Error> {
        self.write_out(shard)?;
        let mut batch = rocksdb::WriteBatch::default();
        batch.put(applied_key(shard, self.incarnation(shard)), applied);
        self.write(batch)?;
        self.flush()
    }
}
