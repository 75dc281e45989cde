//! Turns the texts of agent memory into vectors with one of the node's providers, and has each call counted.

use std::{sync::Arc, time::Duration};

use machine::{Call, Feature, Read as _, Report};
use memory::{EmbedError, EmbedFuture, Embedder};
use parking_lot::Mutex;
use providers::{CallError, Caller, Link, Router, Supervisor};
use tokio::time::Instant;

use crate::{CallRecorder, TenantCalls, job::Job};

/// The role under which the ledger counts embeddings.
const ROLE: &str = "embedding";
/// Pause for a vendor of embeddings that limits the rate of requests, and names none.
const RATE_LIMIT_PAUSE: Duration = Duration::from_secs(1);

/// Embeds texts outside sessions, such as records. The ledger counts its calls for their tenant.
pub struct TenantEmbedder {
    router: Arc<Router>,
    recorder: Arc<CallRecorder>,
    link: Link,
    /// The link as it is configured.
    name: String,
}

impl TenantEmbedder {
    /// Creates an embedder with a model of the router.
    #[must_use]
    pub fn new(router: Arc<Router>, link: Link, recorder: Arc<CallRecorder>) -> Self {
        Self { name: format!("{}/{}", link.provider, link.model), router, recorder, link }
    }
}

impl Embedder for TenantEmbedder {
    fn model(&self) -> &str {
        &self.name
    }

    fn embed<'a>(&'a self, tenant: &'a str, texts: Vec<String>, timeout: Duration) -> EmbedFuture<'a> {
        Box::pin(async move {
            let supervisor = TenantCalls::new(&self.recorder, tenant, ROLE);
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
    fn progressed(&self, call: &Call) {
        self.job.bill.lock().note_progress(call);
    }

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
