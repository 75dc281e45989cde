//! The two databases and the directory, on a real file system.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod chunks;
mod directory;
mod encryption;
mod full_disk;
mod log;
mod packs;
mod queues;
mod random;
mod removal;
mod state;
mod write_back;
