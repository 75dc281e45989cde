//! What steps ask before they add a session or records: the limits of the node, the quotas of their tenant, and the
//! region of a namespace.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use consensus::Group;
use futures_util::future::BoxFuture;
use ids::RegionId;
use machine::{Failure, MemoryUpdate, Name};
use memory::{Embedded, Query};

/// Room that is reserved until this is dropped.
pub type Room = Box<dyn Send + Sync>;

/// Where a namespace lives.
#[derive(Debug, Clone, Copy)]
pub enum Place {
    /// In this region, or nowhere yet.
    Here {
        /// Whether the region has claimed it, so that an update has to be a [`machine::Command::Named`].
        is_claimed: bool,
    },
    /// In another region.
    Elsewhere(RegionId),
}

/// What a step asks of a namespace in another region.
#[derive(Debug)]
pub enum MemoryCall {
    /// Applies an update.
    Update(MemoryUpdate),
    /// Reads the record with this key.
    Read(String),
    /// Searches, with the vector of the text if the step has paid for one.
    Search(Query, Option<Embedded>),
}

/// The result of a [`MemoryCall`].
#[derive(Debug)]
pub struct MemoryReply {
    /// The JSON of the step's output; empty for an update.
    pub output: Bytes,
    /// Why a search was by words only.
    pub degraded: Option<String>,
}

/// What a node does about everything that steps add through it.
pub trait StepGate: Send + Sync {
    /// Reserves room for a child.
    ///
    /// # Errors
    ///
    /// Says which limit is reached.
    fn admit_child<'a>(&'a self, tenant: &'a str) -> BoxFuture<'a, Result<Room, Failure>>;

    /// Counts a child that has started.
    fn count_child(&self);

    /// Reserves room for an update of a namespace in this shard, given by tenant and name.
    ///
    /// # Errors
    ///
    /// Says which limit is reached.
    fn admit_records<'a>(
        &'a self,
        group: &'a Group,
        namespace: (&'a str, &'a str),
        update: &'a MemoryUpdate,
    ) -> BoxFuture<'a, Result<Room, Failure>>;

    /// Finds the region of a namespace, however long that takes. A step that `creates` it claims a free one.
    fn find_namespace<'a>(&'a self, name: &'a Name, creates: bool) -> BoxFuture<'a, Result<Place, Failure>>;

    /// Calls a namespace in another region, however long that takes.
    fn call_namespace<'a>(
        &'a self,
        region: RegionId,
        name: &'a Name,
        call: MemoryCall,
    ) -> BoxFuture<'a, Result<MemoryReply, Failure>>;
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
