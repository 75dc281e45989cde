//! What has a limit, and how its use is read.

use machine::{Month, Quota, RegionUse};

/// Something of which a tenant may use only so much in all regions together.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Resource {
    /// The tenant.
    pub tenant: String,
    /// What is counted.
    pub kind: Kind,
}

/// What is counted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The tokens of a month.
    Tokens(Month),
    /// The cost of a month, in millionths of a US dollar.
    Cost(Month),
    /// A quota, in the unit of its meter.
    Quota(Quota),
    /// The tasks of the queue of this name.
    Queue(String),
}

impl Kind {
    /// The resource of a tenant.
    #[must_use]
    pub fn of(self, tenant: &str) -> Resource {
        Resource { tenant: tenant.to_owned(), kind: self }
    }
}

impl Resource {
    /// The month and the name under which the witness stores its use. `None` if that ends with the region's nodes.
    #[must_use]
    pub fn stored_as(&self) -> Option<(Month, String)> {
        let (month, kind) = match &self.kind {
            Kind::Tokens(month) => (*month, "tokens"),
            Kind::Cost(month) => (*month, "cost"),
            Kind::Quota(quota @ (Quota::Sessions | Quota::StorageMib | Quota::MemoryRecords)) => {
                (RegionUse::NO_MONTH, quota.name())
            }
            Kind::Quota(Quota::StartsPerMinute | Quota::Workers) | Kind::Queue(_) => return None,
        };
        Some((month, format!("{kind}/{}", self.tenant)))
    }

    /// Whether its use still counts after its region has been removed.
    #[must_use]
    pub fn is_spend(&self) -> bool {
        matches!(self.kind, Kind::Tokens(_) | Kind::Cost(_))
    }
}

/// The use of a resource at a node. The fields are those of [`geo::Report`], without what is reserved or waits in
/// [`Shares::take`](crate::Shares::take).
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// The limit of the world.
    pub limit: u64,
    /// The use that every node of the region sees.
    pub used: u64,
    /// The further use that only this node sees.
    pub own: u64,
    /// The most that `own` may become without a larger share.
    pub claimed: u64,
    /// How much the node would like to claim.
    pub demand: u64,
    /// How much of the demand of the region's nodes this one could serve.
    pub capacity: u64,
}

impl Reading {
    /// The use of something that the region's rows count.
    #[must_use]
    pub const fn of_region(limit: u64, used: u64) -> Self {
        Self { limit, used, own: 0, claimed: 0, demand: 0, capacity: u64::MAX }
    }

    /// The use of something that each node counts for itself.
    #[must_use]
    pub const fn of_node(limit: u64, own: u64) -> Self {
        Self { limit, used: 0, own, claimed: own, demand: own, capacity: u64::MAX }
    }
}

/// The use of a resource cannot be told at the moment.
#[derive(Debug, Clone, Copy)]
pub struct NotReady;

/// Reads the limits and the use of some kinds of resources.
pub trait Meter: Send + Sync {
    /// The resources that have a limit.
    fn limited(&self) -> Vec<Resource>;

    /// Whether tenants that this region does not know have limits too, so that the witness may ask about them.
    fn has_defaults(&self) -> bool {
        false
    }

    /// The use of a resource. `None` if it has no limit, or is of another meter.
    ///
    /// # Errors
    ///
    /// It cannot be told at the moment.
    fn read(&self, resource: &Resource) -> Result<Option<Reading>, NotReady>;
}
