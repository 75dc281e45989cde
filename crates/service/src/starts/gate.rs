//! Admits what the steps of sessions create: children, and records of agent memory.

use std::sync::Arc;

use api::ApiError;
use consensus::Group;
use engine::{Room, StepGate};
use machine::{Failure, FailureClass, MemoryUpdate};
use prometheus_client::metrics::counter::Counter;

use crate::{capacity::Capacity, quotas::Quotas, shards::Shards};

/// Admits and counts children as the sessions that clients start, and the records of steps as those of clients.
pub(crate) struct Gate {
    pub(crate) shards: Shards,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) started: Counter,
}

impl StepGate for Gate {
    fn admit_child(&self, tenant: &str) -> Result<Room, Failure> {
        let reservation = self.quotas.admit_child(tenant).map_err(failure)?;
        self.capacity.admit(self.shards.node()).map_err(failure)?;
        Ok(Box::new(reservation))
    }

    fn count_child(&self) {
        self.started.inc();
    }

    fn admit_records(
        &self,
        group: &Group,
        namespace: (&str, &str),
        update: &MemoryUpdate,
    ) -> Result<Room, Failure> {
        Ok(Box::new(self.quotas.admit_update(group, namespace, update).map_err(failure)?))
    }
}

/// A refusal as the failure of a step, which its `retry` repeats.
fn failure(refusal: ApiError) -> Failure {
    Failure::new(FailureClass::Transient, refusal.code.name, refusal.detail)
}
