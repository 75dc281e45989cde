//! Sessions as the APIs see them: start, read, list, steer.

mod admission;
mod approvals;
pub(crate) mod approvers;
mod attended;
mod calls;
mod conversations;
mod copies;
mod declared;
mod durable;
mod edits;
mod ended;
mod export_check;
mod exporter;
mod filter;
mod fingerprint;
mod history;
mod large;
mod links;
mod list;
mod openai;
mod outline;
mod output;
mod profile;
mod progress;
mod questions;
mod read;
mod repeats;
mod retry;
mod show;
mod shown;
mod skipping;
mod spans;
mod stages;
mod start;
mod start_keys;
mod steer;
mod steps;
mod stream;
mod tree;
mod types;
mod updates;
mod whole;

use std::sync::Arc;

use engine::{Services, StepGate};
use ids::{SessionId, StepId};
use machine::{Key, Read, SessionRow};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use workers::{Running, Workers};
use workflow::SpecCache;

pub use self::{
    admission::{Begin, BeginFields},
    approvals::ApprovalRef,
    approvers::Decider,
    attended::{Arrival, Attended},
    export_check::{ExportCheck, check_export},
    exporter::Exporter,
    filter::Filter,
    large::{Chunks, INLINE_BYTES_MAX, Rendered, output_placeholder},
    links::{link_session, linked_event},
    openai::{Chat, Embeddings},
    output::Output,
    skipping::SkippingClock,
    stream::SessionStream,
    types::{Start, Started},
    updates::EventStream,
};
use crate::{capacity::Capacity, quotas::Quotas, shards::Shards, waits::WaitLimit, workflows::Workflows};

/// What [`Sessions`] needs of its node, apart from other services.
#[derive(Debug)]
pub struct Options {
    /// Whether sessions can survive the loss of any cluster.
    pub has_geo: bool,
    /// Limits the starts that wait, and the streams of events.
    pub wait_limit: WaitLimit,
    /// Becomes true when the node begins to stop, which ends waits and streams.
    pub stopping: watch::Receiver<bool>,
    /// Counts the sessions that are started through this node.
    pub started: Counter,
    /// Admits new sessions within the quotas of their tenants.
    pub quotas: Arc<Quotas>,
}

/// Starts, reads and steers the tenants' sessions.
pub struct Sessions {
    shards: Shards,
    pub(crate) workflows: Arc<Workflows>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) started: Counter,
    workers: Arc<Workers>,
    providers: Arc<providers::Router>,
    /// `provider/model`, if one is configured.
    embedding_model: Option<String>,
    specs: Arc<SpecCache>,
    waiters: Arc<ended::Waiters>,
    attended: attended::Cancelable,
    wait_limit: WaitLimit,
    /// Streams of tokens are counted apart. A client opens one beside its wait, and can do without it.
    stream_limit: WaitLimit,
    stopping: watch::Receiver<bool>,
    has_geo: bool,
    /// The engines use it for as long as it is kept here.
    _gate: Arc<dyn StepGate>,
}

impl Sessions {
    /// Creates the service. Starts that wait are woken by the tasks of [`Self::watch_ended`].
    #[must_use]
    pub fn new(
        shards: Shards,
        workflows: Arc<Workflows>,
        capacity: Arc<Capacity>,
        services: &Services,
        options: Options,
    ) -> Self {
        let Options { has_geo, wait_limit, stopping, started, quotas } = options;
        if capacity.counts_sessions() {
            quotas.want_tallies();
        }
        let gate = tree::Gate {
            shards: shards.clone(),
            capacity: Arc::clone(&capacity),
            quotas: Arc::clone(&quotas),
            started: started.clone(),
        };
        let gate: Arc<dyn StepGate> = Arc::new(gate);
        services.admission.install(&gate);
        Self {
            shards,
            workflows,
            capacity,
            quotas,
            started,
            workers: Arc::clone(&services.workers),
            providers: Arc::clone(&services.router),
            embedding_model: services.memory.embedding_model().map(str::to_owned),
            specs: Arc::clone(&services.specs),
            waiters: Arc::default(),
            attended: attended::Cancelable::default(),
            stream_limit: wait_limit.separate(),
            wait_limit,
            stopping,
            has_geo,
            _gate: gate,
        }
    }

    /// Work of a session in flight, as reported by the leader of its shard.
    async fn running(&self, id: SessionId) -> Vec<Running> {
        self.workers.running_at_leader(id).await.unwrap_or_default()
    }

    /// A session's row, as of this replica.
    pub fn row_of(&self, session: SessionId) -> Option<Arc<SessionRow>> {
        self.shards.group_of(session).ok()?.latest().session(session)
    }
}

impl std::fmt::Debug for Sessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sessions").field("shards", &self.shards).finish_non_exhaustive()
    }
}

fn pending(view: &impl Read, id: SessionId) -> Vec<StepId> {
    let from = Key::Pending(id, StepId::default());
    let to = Key::Pending(id.successor(), StepId::default());
    let rows = view.scan(&from, &to, read::STEPS_MAX).into_iter();
    rows.filter_map(|(key, _)| match key {
        Key::Pending(_, step) => Some(step),
        _ => None,
    })
    .collect()
}
