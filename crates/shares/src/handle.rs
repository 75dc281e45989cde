//! The shares of a node, as those who enforce limits use them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use consensus::{Clock, Group, Groups, Node};
use hashbrown::HashMap;
use ids::{RegionId, ShardId};
use machine::{Feature, Read as _};
use mesh::Mesh;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use crate::{
    account::{Account, Ask, Full, Taken},
    heard::Heard,
    resource::{Meter, Resource},
};

/// How often a request that waits looks at its limit, which may have been changed.
const POLL: Duration = Duration::from_millis(200);

/// The shares of a node's region.
pub struct Shares {
    pub(crate) groups: Groups,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) region: RegionId,
    pub(crate) mesh: Option<Arc<Mesh>>,
    pub(crate) meters: Mutex<Vec<Weak<dyn Meter>>>,
    pub(crate) accounts: Mutex<HashMap<Resource, Arc<Account>>>,
    /// Whether the witness has answered that it grants no shares yet.
    pub(crate) is_declined: AtomicBool,
    /// When this node began to act for its region.
    pub(crate) acting_since: Mutex<Option<Duration>>,
    /// Begins the next round early.
    pub(crate) wanted: Notify,
    pub(crate) raised: watch::Sender<()>,
    pub(crate) heard: Arc<Heard>,
    /// The numbers of the regions that a tenant is kept within, by tenant.
    residency: BTreeMap<String, Vec<u16>>,
}

impl Shares {
    /// Creates the handle. Nothing is granted until it [runs](Shares::run).
    #[must_use]
    pub fn new(node: &Node, mesh: Option<Arc<Mesh>>) -> Self {
        Self {
            groups: node.groups().clone(),
            clock: node.clock(),
            region: node.identity().region,
            mesh,
            meters: Mutex::default(),
            accounts: Mutex::default(),
            is_declined: AtomicBool::new(false),
            acting_since: Mutex::default(),
            wanted: Notify::new(),
            raised: watch::Sender::new(()),
            heard: Arc::new(Heard::new()),
            residency: BTreeMap::new(),
        }
    }

    /// Sets the regions that tenants are kept within. No other region learns of their budget keys.
    #[must_use]
    pub fn with_residency(self, residency: BTreeMap<String, Vec<u16>>) -> Self {
        Self { residency, ..self }
    }

    /// Reports the readings of a meter, for as long as the caller keeps it.
    pub fn install<M: Meter + 'static>(&self, meter: &Arc<M>) {
        self.meters.lock().push(Arc::<M>::downgrade(meter));
    }

    /// Whether limits count all regions together.
    #[must_use]
    pub fn are_in_effect(&self) -> bool {
        self.are_supported() && !self.is_declined.load(Ordering::Relaxed)
    }

    /// Whether this region is ready for that.
    pub(crate) fn are_supported(&self) -> bool {
        self.mesh.as_ref().is_some_and(|mesh| mesh.has_witness())
            && self.catalog().is_some_and(|catalog| catalog.latest().shard().has(Feature::World))
    }

    pub(crate) fn catalog(&self) -> Option<&Group> {
        self.groups.get(&ShardId(0))
    }

    /// The other regions that a tenant may use.
    pub(crate) fn other_regions(&self, tenant: &str) -> Vec<RegionId> {
        let Some(layout) = self.mesh.as_ref().map(|mesh| mesh.layout()) else { return Vec::new() };
        let own = self.residency.get(tenant).filter(|own| !own.is_empty());
        let others = layout.regions.keys().copied().filter(|region| *region != self.region);
        others.filter(|region| own.is_none_or(|own| own.contains(&region.0))).collect()
    }

    /// For how long this node has acted for its region, since it started or its cluster became the owner.
    #[must_use]
    pub fn acting_for(&self) -> Duration {
        self.acting_since.lock().map_or(Duration::ZERO, |since| self.clock.boot().saturating_sub(since))
    }

    /// Whether the region's sessions are served in another location.
    #[must_use]
    pub fn is_away(&self) -> bool {
        let (Some(mesh), Some(catalog)) = (&self.mesh, self.catalog()) else { return false };
        let Some(tenure) = machine::tenures(&catalog.latest()).into_iter().next() else { return false };
        mesh.layout()
            .regions
            .iter()
            .any(|(id, name)| *id != self.region && *name == tenure.succession.location)
    }

    /// What the other regions use of a resource that has a limit, if the witness has said so.
    #[must_use]
    pub fn elsewhere(&self, resource: &Resource) -> Option<u64> {
        self.accounts.lock().get(resource)?.elsewhere()
    }

    /// The region's share, for whoever keeps to it without [`Shares::take`]. The next round renews it.
    #[must_use]
    pub fn share(&self, resource: &Resource, limit: u64) -> u64 {
        let account = self.account(resource);
        account.set_due(true);
        account.share(self.clock.boot(), limit)
    }

    /// Notifies when the share of a queue has grown.
    #[must_use]
    pub fn raised(&self) -> watch::Receiver<()> {
        self.raised.subscribe()
    }

    /// Waits until the region's shares have room for all that a request wants, and reserves that. Callers must list
    /// kinds in the same order, or two regions could each reserve what the other waits for.
    ///
    /// # Errors
    ///
    /// The world is at one of the limits.
    pub async fn take(&self, meter: &dyn Meter, asks: &[Ask]) -> Result<Vec<Taken>, Full> {
        let accounts: Vec<_> = asks.iter().map(|ask| self.account(&ask.resource)).collect();
        // All at once, so that one round gets a share of each.
        accounts.iter().for_each(|account| account.demand(self.clock.boot()));
        let mut taken = Vec::new();
        for (ask, account) in asks.iter().zip(&accounts) {
            let (waiter, mut has_asked) = (account.enter(ask).await, false);
            // A standby refuses the request by itself.
            while self.are_in_effect() && self.catalog().is_some_and(Group::is_owned) {
                if let Some(decided) = waiter.decide(self.clock.boot(), || meter.read(&ask.resource)) {
                    taken.extend(decided?);
                    break;
                }
                account.demand(self.clock.boot());
                if !std::mem::replace(&mut has_asked, true) {
                    self.wanted.notify_one();
                }
                let _ = timeout(POLL, account.changed.notified()).await;
            }
        }
        Ok(taken)
    }

    pub(crate) fn account(&self, resource: &Resource) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        let known = accounts.get(resource).cloned();
        known.unwrap_or_else(|| Arc::clone(accounts.entry(resource.clone()).or_default()))
    }
}

impl std::fmt::Debug for Shares {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shares").field("region", &self.region).finish_non_exhaustive()
    }
}
