//! A step's way to a model: it waits for its turn, and holds nothing meanwhile that other tenants need.

use std::time::Duration;

use ids::TraceContext;
use machine::{Failure, Report, Resolution};
use providers::Caller;
use tokio::sync::OwnedSemaphorePermit;
use workflow::Agent;

use super::agent::ModelRequest;
use crate::{
    permits::{Line, Permit},
    work::Job,
};

/// A call of a model that is ready to be made.
pub(crate) struct ModelCall {
    agent: Agent,
    request: ModelRequest,
    tenant: String,
    timeout_ms: u64,
    pub(crate) trace: TraceContext,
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
        let Some(tenant) = self.read(|rows| Ok(rows.session.tenant.clone()))? else { return Ok(None) };
        let Some(agent) = Box::pin(self.with_mcp_tools(agent, permit)).await? else { return Ok(None) };
        let (role, concurrency) = self.context.services.router.capacity(&agent.role);
        let flag = self.context.permits.wait_flag(self.work.session, self.work.step);
        let line = Line::Role(role.to_owned(), concurrency);
        let _room = permit.enter(tenant.clone(), line, || flag.set(true)).await;
        drop(flag);
        let Some(request) = Box::pin(self.request(&agent)).await? else { return Ok(None) };
        Ok(Some(Box::new(ModelCall { agent: agent.into_owned(), request, tenant, timeout_ms, trace, _room })))
    }

    pub(crate) async fn ask_model(
        &self,
        call: Box<ModelCall>,
        permit: &mut Permit<'_>,
    ) -> (Resolution, Option<Box<Report>>) {
        let flag = self.context.permits.wait_flag(self.work.session, self.work.step);
        let timeout = (call.timeout_ms > 0).then(|| Duration::from_millis(call.timeout_ms));
        let caller =
            Caller { tenant: &call.tenant, timeout, on_wait: Some(&|is_waiting| flag.set(is_waiting)) };
        self.call_model(&call.agent, call.request, caller, permit).await
    }
}
