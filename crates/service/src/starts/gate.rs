//! Admits what the steps of sessions create: children, and records of agent memory, which may be in another region.

use std::sync::Arc;

use api::{ApiError, error};
use consensus::Group;
use engine::{MemoryCall, MemoryReply, Place, Room, StepGate};
use futures_util::{TryFutureExt as _, future::BoxFuture};
use ids::RegionId;
use machine::{Failure, FailureClass, MemoryUpdate, Name};
use prometheus_client::metrics::counter::Counter;

use crate::{capacity::Capacity, memory::steps, names::Names, quotas::Quotas};

/// Admits and counts children as the sessions that clients start, and the records of steps as those of clients.
pub(crate) struct Gate {
    pub(crate) names: Names,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) started: Counter,
}

impl StepGate for Gate {
    fn admit_child<'a>(&'a self, tenant: &'a str) -> BoxFuture<'a, Result<Room, Failure>> {
        Box::pin(async move {
            let reservation = self.quotas.admit_child(tenant).await.map_err(failure)?;
            self.capacity.admit(self.names.shards.node()).map_err(failure)?;
            Ok(Box::new(reservation) as Room)
        })
    }

    fn count_child(&self) {
        self.started.inc();
    }

    fn admit_records<'a>(
        &'a self,
        group: &'a Group,
        namespace: (&'a str, &'a str),
        update: &'a MemoryUpdate,
    ) -> BoxFuture<'a, Result<Room, Failure>> {
        Box::pin(async move {
            Ok(Box::new(self.quotas.admit_update(group, namespace, update).await.map_err(failure)?) as Room)
        })
    }

    fn find_namespace<'a>(&'a self, name: &'a Name, creates: bool) -> BoxFuture<'a, Result<Place, Failure>> {
        Box::pin(steps::find(&self.names, name, creates).map_err(failure))
    }

    fn call_namespace<'a>(
        &'a self,
        region: RegionId,
        name: &'a Name,
        call: MemoryCall,
    ) -> BoxFuture<'a, Result<MemoryReply, Failure>> {
        Box::pin(steps::call(&self.names, region, name, call).map_err(|refusal| {
            if refusal.code == error::TOO_LARGE {
                Failure::new(FailureClass::Permanent, "memory_too_large", refusal.detail)
            } else {
                failure(refusal)
            }
        }))
    }
}

/// A refusal as the failure of a step, which its `retry` repeats.
fn failure(refusal: ApiError) -> Failure {
    Failure::new(FailureClass::Transient, refusal.code.name, refusal.detail)
}
