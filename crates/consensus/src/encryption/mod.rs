//! Encryption at rest: the keys of a node's data directory, and their rotation.
//!
//! Every node has data keys of its own, and nothing about them is replicated. `unlock.rs` loads them or makes the first
//! one, and `rewriter.rs` moves all values to the newest, so that the others can be destroyed.

mod rewriter;
mod unlock;

use std::{path::PathBuf, sync::Arc, time::Duration};

use keyring::{Listing, Masters, Ring};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::unlock::load_ring;
pub(crate) use self::{rewriter::Rewriter, unlock::unlock};
use crate::Clock;

/// How a node encrypts its data directory.
#[derive(Debug, Clone)]
pub struct Options {
    /// Without any, the node encrypts nothing, and does not start on an encrypted directory.
    pub masters: Masters,
    /// The age at which a data key is replaced; `None` if only an operator does that.
    pub rotate_every: Option<Duration>,
    /// Maximum rate at which values are moved to a new key.
    pub rewrite_bytes_per_second: u64,
}

impl Options {
    /// No encryption.
    #[must_use]
    pub fn off() -> Self {
        Self { masters: Masters::default(), rotate_every: None, rewrite_bytes_per_second: 0 }
    }
}

/// How far a node is with moving its values to its newest key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of rows and log entries, and how many of them have yet to be moved. `None` unless they were counted.
    pub values: Option<(u64, u64)>,
    /// Why the last attempt has failed. It is repeated.
    pub problem: Option<String>,
}

/// The keys of an encrypted node.
#[derive(Debug)]
pub struct Keys {
    ring: Arc<Ring>,
    /// The data directories that the node has set aside, each with its ring.
    former: Vec<(PathBuf, Arc<Ring>)>,
    /// The rings of saved orphans.
    orphans: Vec<Arc<Ring>>,
    progress: Mutex<Progress>,
    rotated: Notify,
    /// Held while the rewriter uses a database.
    busy: Arc<tokio::sync::Mutex<()>>,
}

impl Keys {
    /// The ring of the state and the log.
    #[must_use]
    pub fn ring(&self) -> &Arc<Ring> {
        &self.ring
    }

    /// What that ring holds. Plaintext also counts if it is in a directory that was set aside.
    #[must_use]
    pub fn listing(&self) -> Listing {
        let mut listing = self.ring.listing();
        listing.has_plaintext |= self.former.iter().any(|(_, ring)| ring.listing().has_plaintext);
        listing
    }

    /// How far the values have been moved.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Makes a new data key. Values are moved to it in the background.
    ///
    /// # Errors
    ///
    /// The ring is full, or the master key or the disk fails.
    pub async fn rotate_data_key(&self, clock: &dyn Clock) -> Result<(), keyring::Error> {
        self.ring.rotate(seconds(clock)).await?;
        tracing::info!(key = self.ring.current(), "made a new data key");
        self.rotated.notify_one();
        Ok(())
    }

    /// Wraps all rings with what is now the current master key.
    ///
    /// # Errors
    ///
    /// The master key or the disk fails.
    pub async fn rotate_master_key(&self) -> Result<(), keyring::Error> {
        for (_, ring) in &self.former {
            ring.rewrap().await?;
        }
        for ring in &self.orphans {
            ring.rewrap().await?;
        }
        // Last, because this is the one that tells an operator that the former master key can go.
        self.ring.rewrap().await
    }

    /// Waits until the rewriter has let go of the databases, after its task was aborted.
    pub(crate) async fn until_idle(&self) {
        drop(self.busy.lock().await);
    }
}

/// The time as a ring records it.
pub(crate) fn seconds(clock: &dyn Clock) -> u64 {
    clock.wall().0 / 1_000_000
}
