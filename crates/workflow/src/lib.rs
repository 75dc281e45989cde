//! The workflow language.
//!
//! YAML is parsed, validated and compiled to the graph that the machine runs. Templates and conditions are
//! evaluated against the values of a session.
//!
//! - [`compile`] is the only way from text to a [`machine::Definition`]. It reports all errors at once, with
//!   their positions: unknown fields, steps that may not have run yet, unknown functions and filters, invalid
//!   schemas. References are taken from the syntax trees of templates and expressions.
//! - [`evaluate`] runs only on the leader, and in a separate process unless an expression is [`plain`]. Its
//!   results are logged as data, so replicas never evaluate anything.
//! - **Not here:** network, storage, clocks.

mod admission;
mod builtin;
mod call;
mod compile;
mod conversation;
mod diagnostics;
mod document;
mod duration;
pub mod edits;
pub mod evaluate;
mod exposure;
mod expression;
pub mod footprint;
mod inputs;
pub mod json;
mod key_budget;
pub mod payload;
pub mod plain;
mod profiles;
mod references;
mod resources;
pub mod selection;
mod spec;
mod spec_cache;
mod steps;
mod suggestion;
mod template;
mod tree;
pub mod yaml;

pub use admission::DeclaredAdmission;
pub use builtin::{BUILTIN, builtin, is_builtin, task};
pub use call::{HttpCall, ListSource, Listing, McpCall, UrlTemplate, Use};
pub use compile::{Uses, compile, digest, warnings};
pub use conversation::{ConversationSettings, OnOverflow};
pub use diagnostics::{Error, Errors};
pub use duration::{duration, duration_ms};
pub use exposure::Exposure;
pub use inputs::{Declared, Input, Inputs, Mismatch, Type, declared};
pub use key_budget::DeclaredBudget;
pub use profiles::{profiles, with_profile};
pub use references::{VARIABLES, steps_used};
pub use resources::Resources;
pub use spec::{
    Agent, CacheUse, Format, Memory, MemoryLife, MemoryOperation, MemoryReason, Spec, Task, Tool, batches,
    texts_of,
};
pub use spec_cache::SpecCache;
pub use suggestion::unknown;

/// The JSON Schema of workflow files, for editors.
#[must_use]
pub fn schema() -> serde_json::Value {
    yaml::parse("schema.yaml", include_str!("../schema.yaml")).map(|schema| schema.json()).unwrap_or_default()
}
