//! A step's way to a model: it waits for its turn, and holds nothing meanwhile that other tenants need.

use std::time::Duration;

use ids::{Seq, TraceContext};
use machine::{Failure, Report, Resolution};
use providers::{Caller, Content, Delta};
use tokio::sync::OwnedSemaphorePermit;
use workers::TextKind;
use workflow::{Agent, Format, Tool};

use super::agent::ModelRequest;
use crate::{
    claim::{Attempt, Claim},
    permits::{Line, Permit},
    work::Job,
};

/// A call of a model that is ready to be made.
pub(crate) struct ModelCall {
    agent: Agent,
    request: ModelRequest,
    tenant: String,
    /// The number of the session's next event when the step began.
    since: Seq,
    timeout_ms: u64,
    pub(crate) trace: TraceContext,
    pub(crate) claim: Claim,
    /// The room that the request takes in its tenant's line.
    _room: Option<OwnedSemaphorePermit>,
}

impl Job {
    /// Builds the request once its tenant's line has room for it; `None` if it is no longer needed.
    pub(super) async fn prepare_call(
        &self,
        agent: &Agent,
        timeout_ms: u64,
        trace: TraceContext,
        permit: &mut Permit<'_>,
    ) -> Result<Option<Box<ModelCall>>, Failure> {
        let session =
            self.read(|rows| Ok((rows.session.tenant.clone(), rows.session.next_seq, self.claim(rows))))?;
        let Some((tenant, since, mut claim)) = session else { return Ok(None) };
        let Some(agent) = Box::pin(self.with_mcp_tools(agent, permit)).await? else { return Ok(None) };
        let (role, concurrency) = self.context.services.router.capacity(&agent.role);
        let flag = self.context.permits.wait_flag(self.work.session, self.work.step);
        let line = Line::Role(role.to_owned(), concurrency);
        let _room = permit.enter(tenant.clone(), line, || flag.set(true)).await;
        drop(flag);
        let mut agent = agent.into_owned();
        if agent.tools.iter().any(Tool::is_incomplete) {
            permit.released(Box::pin(self.describe_tools(&tenant, &mut agent)).as_mut()).await?;
        }
        let Some(request) = Box::pin(self.request(&agent)).await? else { return Ok(None) };
        if claim.has_budgets() {
            let router = &self.context.services.router;
            claim.estimate = match self.embedding_link().filter(|_| agent.output == Format::Vectors) {
                Some(link) => router
                    .estimate_embedding(&link, request.request.files.iter().map(Content::billed_bytes).sum()),
                None => router.estimate(&agent.role, &request.request),
            };
        }
        Ok(Some(Box::new(ModelCall { agent, request, tenant, since, timeout_ms, trace, claim, _room })))
    }

    pub(crate) async fn ask_model(
        &self,
        call: Box<ModelCall>,
        permit: &mut Permit<'_>,
    ) -> (Resolution, Option<Box<Report>>) {
        let flag = self.context.permits.wait_flag(self.work.session, self.work.step);
        let timeout = (call.timeout_ms > 0).then(|| Duration::from_millis(call.timeout_ms));
        let writer = self.context.services.workers.streams().writer(self.work.into(), call.since);
        let on_delta = |delta: Delta<'_>| match delta {
            Delta::Text(text) => writer.write(TextKind::Answer, text),
            Delta::Reasoning(text) => writer.write(TextKind::Reasoning, text),
            Delta::Restart => writer.restart(),
            Delta::Used(_) => {}
        };
        let caller = Caller {
            tenant: &call.tenant,
            timeout,
            on_wait: Some(&|is_waiting| flag.set(is_waiting)),
            on_delta: Some(&on_delta),
            needs_price: call.claim.needs_price,
            supervisor: Some(&Attempt { job: self, claim: &call.claim }),
        };
        self.call_model(&call.agent, call.request, caller, permit).await
    }
}
