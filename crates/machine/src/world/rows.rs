//! The items of a world, and the rows in which the witness and the regions keep track of them.

use alloc::{format, string::String, vec::Vec};

use ids::RegionId;

use crate::{Key, Read, Row, TokenId};

/// Something that is the same in all regions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    /// A token.
    Token(TokenId),
    /// The versions of a workflow, by tenant and name.
    Workflow(String, String),
    /// The status and the quotas of a tenant.
    Tenant(String),
    /// The budget of a tenant.
    Budget(String),
    /// The limit of a queue, by tenant and name.
    Queue(String, String),
}

impl Item {
    /// The item whose row a region has under a key.
    pub(super) fn of(key: Key) -> Option<Self> {
        match key {
            Key::Token(id) => Some(Self::Token(id)),
            Key::Workflow(tenant, name) => Some(Self::Workflow(tenant, name)),
            Key::Tenant(tenant) => Some(Self::Tenant(tenant)),
            Key::TenantBudget(tenant) => Some(Self::Budget(tenant)),
            Key::QueueLimit(tenant, queue) => Some(Self::Queue(tenant, queue)),
            _ => None,
        }
    }

    /// The key of its row in a region.
    #[must_use]
    pub fn key(&self) -> Key {
        match self.clone() {
            Self::Token(id) => Key::Token(id),
            Self::Workflow(tenant, name) => Key::Workflow(tenant, name),
            Self::Tenant(tenant) => Key::Tenant(tenant),
            Self::Budget(tenant) => Key::TenantBudget(tenant),
            Self::Queue(tenant, queue) => Key::QueueLimit(tenant, queue),
        }
    }

    /// A name that no other item has. The witness stores it.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Token(id) => format!("token/{id}"),
            Self::Workflow(tenant, name) => format!("workflow/{}/{tenant}/{name}", tenant.len()),
            Self::Tenant(tenant) => format!("tenant/{tenant}"),
            Self::Budget(tenant) => format!("budget/{tenant}"),
            Self::Queue(tenant, queue) => format!("queue/{}/{tenant}/{queue}", tenant.len()),
        }
    }

    /// Its row in a region, without what concerns only that region.
    pub fn read(&self, tables: &impl Read) -> Option<Row> {
        let mut row = tables.get(&self.key());
        if let Some(Row::Token(token)) = &mut row {
            token.used_on = None;
        }
        row
    }
}

/// The state of an item at the witness.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The revision of the world in which the item last changed; 0 until the witness has taken the entry.
    pub revision: u64,
    /// The item.
    pub item: Item,
    /// The row that every region has for it; `None` if it was removed.
    pub row: Option<Row>,
    /// Whether it was changed for the whole world, rather than found in a region that joined.
    pub is_decided: bool,
}

/// What the witness knows about its entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Head {
    /// The id of the cluster that wrote it, which differs from the witness's after a restore or a recovery.
    pub witness: u128,
    /// The latest revision.
    pub revision: u64,
    /// The regions that have merged their items at that cluster.
    pub members: Vec<RegionId>,
}

/// How far a region follows the witness.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mirror {
    /// The id of the witness at which the region has merged its items; 0 until it has.
    pub witness: u128,
    /// The revision up to which the region has all entries.
    pub revision: u64,
    /// Whether the region has changed its rows without the witness since.
    pub is_detached: bool,
}

impl Mirror {
    /// Whether the region's rows are those of this witness at [`Mirror::revision`].
    #[must_use]
    pub fn follows(&self, witness: u128) -> bool {
        self.witness == witness && !self.is_detached
    }
}

/// A key within [`Key::World`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WorldKey {
    /// The [`Mirror`] of a region.
    Mirror,
    /// The [`Head`] of the witness.
    Head,
    /// An [`Entry`], by its revision.
    Entry(u64),
    /// The revision of an item's entry, by the name of the item.
    Revision(String),
}

/// The row of the [`WorldKey`] of the same name.
#[derive(Debug, Clone, PartialEq)]
pub enum WorldRow {
    /// Of [`WorldKey::Mirror`].
    Mirror(Mirror),
    /// Of [`WorldKey::Head`].
    Head(Head),
    /// Of [`WorldKey::Entry`].
    Entry(Entry),
    /// Of [`WorldKey::Revision`].
    Revision(u64),
}

impl From<WorldRow> for Row {
    fn from(row: WorldRow) -> Self {
        Self::World(row.into())
    }
}

pub(super) fn get(tables: &impl Read, key: WorldKey) -> Option<WorldRow> {
    match tables.get(&Key::World(key)) {
        Some(Row::World(row)) => Some(*row),
        _ => None,
    }
}
