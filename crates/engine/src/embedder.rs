//! Turns the texts of agent memory into vectors with one of the node's providers, and has each call counted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use consensus::{Clock, Group};
use ids::ShardId;
use machine::{Call, Command, Feature, Read as _, Report, ledger::LedgerUpdate};
use memory::{EmbedError, EmbedFuture, Embedder};
use parking_lot::Mutex;
use providers::{CallError, Caller, Link, Router, Supervisor};
use tokio::{runtime::Handle, time::Instant};

use crate::{bill, job::Job};

/// The role under which the ledger counts embeddings.
const ROLE: &str = "embedding";
/// Pause for a vendor of embeddings that limits the rate of requests, and names none.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);

/// Embeds texts outside sessions, such as records. The ledger counts its calls for their tenant.
pub struct TenantEmbedder {
    router: Arc<Router>,
    groups: BTreeMap<ShardId, Group>,
    clock: Arc<dyn Clock>,
    link: Link,
    /// The link as it is configured.
    name: String,
}

impl TenantEmbedder {
    /// Creates an embedder with a model of the router, for the region that has these shards.
    #[must_use]
    pub fn new(
        router: Arc<Router>,
        link: Link,
        groups: BTreeMap<ShardId, Group>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { name: format!("{}/{}", link.provider, link.model), router, groups, clock, link }
    }
}

impl Embedder for TenantEmbedder {
    fn model(&self) -> &str {
        &self.name
    }

    fn embed<'a>(&'a self, tenant: &'a str, texts: Vec<String>, timeout: Duration) -> EmbedFuture<'a> {
        Box::pin(async move {
            let supervisor = TenantCalls { embedder: self, tenant };
            let caller = Caller { tenant, supervisor: Some(&supervisor), ..Caller::default() };
            let (result, _) =
                self.router.embed(&self.link, caller, &texts, Some(Instant::now() + timeout)).await;
            result.map_err(embed_error)
        })
    }
}

impl std::fmt::Debug for TenantEmbedder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TenantEmbedder").field("model", &self.name).finish_non_exhaustive()
    }
}

/// Proposes each call of a tenant to the ledger, in a task of its own.
struct TenantCalls<'a> {
    embedder: &'a TenantEmbedder,
    tenant: &'a str,
}

impl Supervisor for TenantCalls<'_> {
    fn ended(&self, call: &Call) {
        let TenantEmbedder { groups, clock, .. } = self.embedder;
        // Any shard will do. One that this node leads needs no forwarding, and a stop of the node waits for it.
        let group = groups.values().find(|group| group.is_leader()).or_else(|| groups.values().next());
        let group = group.filter(|group| group.latest().shard().has(Feature::Ledger));
        let (Some(group), Ok(runtime)) = (group.cloned(), Handle::try_current()) else { return };
        let (tenant, calls) = (self.tenant.to_owned(), vec![call.clone()]);
        let update =
            LedgerUpdate::Calls { id: rand::random(), at: clock.wall(), tenant, role: ROLE.into(), calls };
        let (in_flight, usage) = (group.begin_call(), call.charge.unwrap_or_default().usage);
        runtime.spawn(async move {
            if !bill::count(&group, Command::Ledger(Box::new(update))).await {
                tracing::warn!(?usage, "cannot count the usage of an embedding");
            }
            drop(in_flight);
        });
    }
}

/// Embeds the text of a step's search, as a call of that step.
pub(crate) struct StepEmbedder<'a> {
    pub(crate) job: &'a Job,
    pub(crate) link: Link,
    /// The report for the step's outcome.
    pub(crate) report: Mutex<Option<Box<Report>>>,
}

impl Embedder for StepEmbedder<'_> {
    fn model(&self) -> &str {
        self.job.context.services.memory.embedding_model().unwrap_or_default()
    }

    fn embed<'a>(&'a self, tenant: &'a str, texts: Vec<String>, timeout: Duration) -> EmbedFuture<'a> {
        Box::pin(async move {
            let caller = Caller { tenant, supervisor: Some(self), ..Caller::default() };
            let (router, deadline) = (&self.job.context.services.router, Instant::now() + timeout);
            let (result, report) = router.embed(&self.link, caller, &texts, Some(deadline)).await;
            *self.report.lock() = step_report(self.job, report);
            result.map_err(embed_error)
        })
    }
}

impl Supervisor for StepEmbedder<'_> {
    fn ended(&self, call: &Call) {
        self.job.bill.lock().add(call);
    }
}

/// The report of an embedding as a step's outcome has it; `None` if there is nothing to report.
pub(crate) fn step_report(job: &Job, mut report: Report) -> Option<Box<Report>> {
    // The previous release would take the calls for those of a chat.
    if !job.context.group.latest().shard().has(Feature::Ledger) {
        report.calls.clear();
    }
    (report != Report::default()).then(|| Box::new(report))
}

fn embed_error(error: CallError) -> EmbedError {
    let retry_after = (error.code == "rate_limited").then(|| error.retry_after.unwrap_or(RATE_LIMIT_PAUSE));
    EmbedError { retry_after, message: error.to_string() }
}
