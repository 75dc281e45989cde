//! Secrets: where they are read from, and how they are removed from text.
//!
//! A setting names a [`Secret`]: a variable, a file, or an entry in Vault, AWS Secrets Manager or Google's Secret
//! Manager. Like the environment, the stores belong to the process, so that whoever has a name can read its secret.
//!
//! - **Invariant:** only the first read of a secret waits for a store, and a node does that before it serves.
//! - **Invariant:** the redactor knows a stored value before anybody can read it.
//! - **Invariant:** no error and no `Debug` text has a value.
//! - **Not here:** what a secret is sent to, and who may use it.

mod error;
mod google;
mod master;
mod redactor;
mod reference;
mod rotation;
mod secret;
mod source;
mod stores;

pub use error::Error;
pub use google::google_reason;
pub use master::master;
pub use redactor::{RedactedObject, Redactor};
pub use reference::{check_reference, is_reference, is_stored};
pub use rotation::set_clock;
pub use secret::{Secret, variables};
pub use stores::{Login, Options, VaultOptions, check_url, open};
