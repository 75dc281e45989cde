//! Connections to the other clusters, and what has been heard through them.

mod ancestry;
mod calls;
mod known;
mod messages;
mod route;
mod token;

pub(crate) use ancestry::Ancestry;
pub(crate) use calls::{DESCRIBE_TIMEOUT, WAITING_INTERVAL, admit, is_silence, summarize, within};
pub(crate) use known::{Known, NEWS_MAX};
pub(crate) use messages::{compare, from_cluster, last_entry, lineage, millis, to_cluster};
pub(crate) use route::{Client, MESSAGE_BYTES_MAX};
pub use route::{RejoinPolicy, Route, Routes};
pub use token::Bearer;
