//! Encryption at rest: data keys that seal values, and master keys that wrap them.
//!
//! A [`Key`] seals a value with AES-256-GCM-SIV, and binds it to a context, such as the key of its row. A [`Ring`]
//! holds the data keys of a directory, and is stored there, wrapped by a [`Master`]. Rotating the master key therefore
//! touches no data.
//!
//! - **Invariant:** a data key is durable before it seals anything.
//! - **Invariant:** a ring is replaced only by one that its master key has been seen to unwrap.
//! - **Not here:** what is sealed, when keys are rotated, and master keys behind a network.

mod error;
mod key;
mod master;
mod master_file;
mod ring;
pub mod stream;
mod wrapped;

pub use error::{Error, OpenError};
pub use key::{KEY_LEN, Key, KeyId, Secret, key_id, new_secret};
pub use master::{Master, Masters, master};
pub use master_file::MasterFile;
pub use ring::{KEYS_MAX, Listing, Ring, Sealer};
pub use wrapped::{RING_FILES, Wrapped};
