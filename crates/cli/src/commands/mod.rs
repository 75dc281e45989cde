//! The commands, one file per group.

mod affected;
pub(crate) mod archive;
pub(crate) mod audit;
mod audit_log;
pub(crate) mod backup;
mod budget;
pub(crate) mod cache;
mod calls;
pub(crate) mod certs;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod conversations;
pub(crate) mod deploy;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod export;
mod follow;
pub(crate) mod import;
pub(crate) mod inbox;
pub(crate) mod init;
mod inputs;
pub(crate) mod keys;
pub(crate) mod lock;
mod masters;
mod mcp_servers;
pub(crate) mod memory;
mod memory_import;
mod merged;
pub(crate) mod node;
mod ollama;
mod profile;
mod queued_import;
pub(crate) mod recover;
pub(crate) mod regions;
mod retry;
mod save;
pub(crate) mod schedules;
mod search;
pub(crate) mod selection;
pub(crate) mod sessions;
pub(crate) mod short;
pub(crate) mod sla;
pub(crate) mod standby;
pub(crate) mod start;
mod stats;
mod stream;
mod supervisor;
pub(crate) mod tenant_budgets;
pub(crate) mod tenants;
pub(crate) mod test;
pub(crate) mod token;
pub(crate) mod up;
mod vendors;
pub(crate) mod workers;
mod workflow_diff;
mod workflow_import;
pub(crate) mod workflows;

use serde_json::Value;

/// Number of entries to ask for when all pages of a list are read. A node may send fewer.
const PAGE_SIZE: usize = 500;

/// The entries of a list in a response as they came, for JSON output. They may have fields of a later release.
fn raw_entries(mut response: Value, list: &str) -> Vec<Value> {
    response.get_mut(list).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}
