//! What a command does to a session: one file per command. The texts of failures are stored in events, so they are
//! replicated data: two releases in one cluster must write the same ones.
//!
//! [`update`] is what they share, with the bookkeeping of steps; [`admission`] decides when a session begins,
//! [`scopes`] handles nested blocks, [`failure`] decides who handles a failure. What a step does beyond that depends on
//! its kind: see [`crate::steps`].

pub(crate) mod admission;
pub(crate) mod approve;
pub(crate) mod aside;
pub(crate) mod budget;
pub(crate) mod cancel;
pub(crate) mod chain;
pub(crate) mod correct;
pub(crate) mod dead_letters;
pub(crate) mod expiry;
pub(crate) mod failure;
pub(crate) mod import;
pub(crate) mod once;
pub(crate) mod redispatch;
pub(crate) mod replay;
pub(crate) mod resolve;
pub(crate) mod retry;
pub(crate) mod scopes;
pub(crate) mod signal;
pub(crate) mod stages;
pub(crate) mod start;
pub(crate) mod start_keys;
pub(crate) mod suspect;
pub(crate) mod sweep;
pub(crate) mod timers;
pub(crate) mod tree;
pub(crate) mod update;
