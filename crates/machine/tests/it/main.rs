//! Black-box tests of the machine: golden scripts and random commands.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod admission;
mod archive;
mod chunks;
mod conversations;
mod corrections;
mod cost;
mod definitions;
mod golden;
mod inbox;
mod invariants;
mod key_budgets;
mod ledger;
mod properties;
mod recovery;
mod removal;
mod schedules;
mod script;
mod spend;
mod stages;
mod step_limit;
mod task_waits;
mod tasks;
mod tenants;
mod tokens;
mod tree_changes;
mod trees;
mod trials;
mod updates;
mod versions;
