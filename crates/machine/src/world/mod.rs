//! What all regions of a world have in common: tokens, workflows, tenants, budgets and the limits of queues. Since
//! feature level 5.
//!
//! The witness keeps the latest [`Entry`] of each [`Item`], in the order of their revisions. A node [`draft`]s entries
//! by running an ordinary command on its own rows, and the witness takes them unless their items have changed since.
//! Shard 0 of each region mirrors the entries into its ordinary rows, so no reader knows of the witness.
//!
//! - **Invariant:** a draft that arrives again, or late, undoes no later change.
//! - **Invariant:** revisions are times in microseconds, so those of a new witness are above those of a lost one.
//! - **Not here:** the sources of workflows, which the witness never gets, and the last use of a token, which each
//!   region records for itself.

mod draft;
mod merge;
mod mirror;
mod rows;
#[cfg(test)]
mod tests;
mod witness;

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use ids::{RegionId, Timestamp};

pub use self::{
    draft::draft,
    merge::{Joiner, merge},
    mirror::{is_caught_up, read_mirror, workflow_rows},
    rows::{Entry, Head, Item, Mirror, WorldKey, WorldRow},
    witness::{deleting_since, entries_after, read_head, revision},
};
use crate::{Command, Definition, Outcome, Tables, apply::Result, catalog};

/// Maximum number of entries in a command.
pub const ENTRIES_PER_COMMAND: usize = 128;

/// A change of the world's state, at the witness or in shard 0 of a region.
#[derive(Debug, Clone, PartialEq)]
pub enum WorldUpdate {
    /// At the witness: gives entries the next revisions, unless one of their items has a revision above `seen`.
    Put {
        /// The id of the witness's cluster.
        witness: u128,
        /// The revision of the world from which the entries were made.
        seen: u64,
        /// The entries, whose own revisions are ignored.
        entries: Vec<Entry>,
        /// A region that has merged all its items with these.
        joins: Option<RegionId>,
    },
    /// At the witness: ends a deletion that all regions have carried out, and removes the tenant's items.
    EndDeletion {
        /// The tenant.
        tenant: String,
        /// When its deletion began.
        since: Timestamp,
    },
    /// In a region: sends all further changes to the witness, so that a merge misses none.
    Attach,
    /// In a region: records that it changes its rows without the witness, and so has to merge again.
    Detach,
    /// In a region: records that it has merged at the witness with this id, whose entries it mirrors from the first.
    Join(u128),
    /// In a region: mirrors entries, if it has exactly those up to `after`.
    Mirror {
        /// The id of the witness's cluster.
        witness: u128,
        /// The revision that the entries follow.
        after: u64,
        /// The revision that the region has with them.
        until: u64,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// In a region: stores a definition from another one. Unlike `PutDefinition`, it needs no permission to act.
    Define(Arc<Definition>),
}

impl From<WorldUpdate> for Command {
    fn from(update: WorldUpdate) -> Self {
        Self::World(Box::new(update))
    }
}

/// `World`: changes the world's state.
pub(crate) fn update(tables: &mut impl Tables, now: Timestamp, update: &WorldUpdate) -> Result {
    match update {
        WorldUpdate::Put { witness, seen, entries, joins } => {
            return witness::put(tables, now, (*witness, *seen), entries, *joins);
        }
        WorldUpdate::EndDeletion { tenant, since } => witness::end_deletion(tables, now, tenant, *since),
        WorldUpdate::Attach => mirror::attach(tables),
        WorldUpdate::Detach => mirror::detach(tables),
        WorldUpdate::Join(witness) => mirror::join(tables, *witness),
        WorldUpdate::Mirror { witness, after, until, entries } => {
            mirror::advance(tables, *witness, *after..*until, entries);
        }
        WorldUpdate::Define(definition) => return catalog::put_definition(tables, definition),
    }
    Ok(Outcome::Done)
}
