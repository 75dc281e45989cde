//! The node that leads the witness, as the answers to questions need it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use consensus::{Clock, Group, Leadership, Node};
use ids::RegionId;
use parking_lot::Mutex;
use tonic::Status;

use crate::partner::TERMS;

/// For how long after its last consent a cluster may still act.
pub(crate) const PROMISE: Duration = TERMS.length.saturating_add(TERMS.margin);

/// This node, in a term in which it leads the witness.
pub(crate) struct Leader {
    /// The first shard, which has all that the witness stores.
    pub(crate) group: Group,
    pub(crate) term: u64,
    pub(crate) clock: Arc<dyn Clock>,
    /// Id of the witness's cluster.
    pub(crate) cluster: u128,
    /// When it first answered in this term, by the boot clock. Its predecessor may have answered until then.
    pub(crate) since: Duration,
    leases: Arc<Mutex<Leases>>,
}

/// When the regions last got consent, by the boot clock.
#[derive(Default)]
pub(super) struct Leases {
    term: u64,
    since: Duration,
    granted: HashMap<RegionId, Duration>,
}

impl Leader {
    /// Fails unless this node leads, as far as it knows.
    pub(super) fn new(node: &Node, leases: Arc<Mutex<Leases>>) -> Result<Self, Status> {
        let group = first_group(node)?.clone();
        let Leadership::Here { term } = group.current_leadership() else {
            return Err(Status::unavailable("the witness has no leader that this node reaches"));
        };
        let clock = node.clock();
        let since = {
            let mut known = leases.lock();
            if known.term < term {
                *known = Leases { term, since: clock.boot(), granted: HashMap::new() };
            }
            known.since
        };
        Ok(Self { group, term, clock, cluster: node.identity().cluster, since, leases })
    }

    /// Confirms with a quorum that this node still leads, and has applied all that was committed before the call.
    pub(crate) async fn confirm(&self) -> Result<(), Status> {
        Box::pin(self.group.linearize()).await.map_err(|error| Status::unavailable(error.to_string()))?;
        // Through another leader, that succeeds as well.
        if self.group.current_leadership() != (Leadership::Here { term: self.term }) {
            return Err(Status::unavailable("this node no longer leads the witness"));
        }
        Ok(())
    }

    /// Whether the owner of a region's sessions may still hold a lease.
    pub(crate) fn may_act(&self, region: RegionId) -> bool {
        let leases = self.leases.lock();
        self.clock.boot() < leases.granted.get(&region).copied().unwrap_or(leases.since) + PROMISE
    }

    pub(super) fn record_lease(&self, region: RegionId) {
        self.leases.lock().granted.insert(region, self.clock.boot());
    }
}

pub(super) fn first_group(node: &Node) -> Result<&Group, Status> {
    node.groups().values().next().ok_or_else(|| Status::internal("this node has no shards"))
}
