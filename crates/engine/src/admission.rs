//! What steps ask before they add a session or records: the limits of the node, and the quotas of their tenant.

use std::sync::{Arc, OnceLock, Weak};

use consensus::Group;
use machine::{Failure, MemoryUpdate};

/// Room that is reserved until this is dropped.
pub type Room = Box<dyn Send + Sync>;

/// What a node does about everything that steps add through it.
pub trait StepGate: Send + Sync {
    /// Reserves room for a child.
    ///
    /// # Errors
    ///
    /// Says which limit is reached.
    fn admit_child(&self, tenant: &str) -> Result<Room, Failure>;

    /// Counts a child that has started.
    fn count_child(&self);

    /// Reserves room for an update of a namespace in this shard, given by tenant and name.
    ///
    /// # Errors
    ///
    /// Says which limit is reached.
    fn admit_records(
        &self,
        group: &Group,
        namespace: (&str, &str),
        update: &MemoryUpdate,
    ) -> Result<Room, Failure>;
}

/// The gate for steps. It is set after the engines are created, because it belongs to a service above them.
#[derive(Debug, Default)]
pub struct StepAdmission(OnceLock<Weak<dyn StepGate>>);

impl StepAdmission {
    /// Lets all further steps pass this gate, for as long as the caller keeps it.
    pub fn install(&self, gate: &Arc<dyn StepGate>) {
        self.0.get_or_init(|| Arc::downgrade(gate));
    }

    pub(crate) fn gate(&self) -> Option<Arc<dyn StepGate>> {
        self.0.get()?.upgrade()
    }
}
