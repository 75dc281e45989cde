//! The parts of a node that its engines use.

use std::{sync::Arc, time::Duration};

use consensus::{Clock, Groups};
use evaluator::Evaluator;
use providers::Router;
use workers::Workers;
use workflow::SpecCache;

use crate::{
    Backlog, CachePolicy, CallRecorder, FileLimit, Guard, StepAdmission, StepMemory, TenantAccounts,
};

/// Services that all engines of a node share.
#[derive(Clone)]
pub struct Services {
    /// Sends requests to models.
    pub router: Arc<Router>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Assigns work to workers.
    pub workers: Arc<Workers>,
    /// Evaluates templates and expressions.
    pub evaluator: Arc<Evaluator>,
    /// Holds back steps that may crash the node.
    pub guard: Arc<Guard>,
    /// Has the calls of models counted that no outcome has.
    pub recorder: Arc<CallRecorder>,
    /// Parsed specifications of steps.
    pub specs: Arc<SpecCache>,
    /// Which answers of providers may be used again.
    pub cache: Arc<CachePolicy>,
    /// Searches agent memory.
    pub memory: Arc<memory::Memory>,
    /// The shards of the region.
    pub groups: Groups,
    /// Number of the shards that names hash over. Appended shards are not among them.
    pub key_shards: u16,
    /// The other regions, if the node knows any.
    pub mesh: Option<Arc<mesh::Mesh>>,
    /// Interval between sweeps for unreferenced definitions.
    pub sweep: Duration,
    /// Limits the items of a map of files.
    pub files: Arc<FileLimit>,
    /// Admits the children and the records that steps add.
    pub admission: Arc<StepAdmission>,
    /// The work that waits for this node, by which starts are admitted.
    pub backlog: Arc<Backlog>,
    /// The memory for large inputs and results.
    pub step_memory: Arc<StepMemory>,
    /// The calls under way of the tenants that have a budget.
    pub tenants: Arc<TenantAccounts>,
    /// Sends HTTP requests and calls MCP servers, and has the allow-lists of tenants.
    pub tools: Arc<tools::Tools>,
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}
