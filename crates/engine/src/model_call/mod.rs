//! One attempt of an agent to get an answer from a model, in four stages.
//!
//! 1. `prepare` queues the call per tenant, without holding a shared permit, and builds the request.
//! 2. `reserve` waits until the budgets of its sessions and of its tenant have room for the estimate.
//! 3. `ask` sends the request to the role's chain of models.
//! 4. `resolve` turns the reply into the step's resolution.
//!
//! The other files each have one feature of agents, which these stages use.
//!
//! - **Invariant:** no model is called before the call is reserved.
//! - **Invariant:** the job's bill has the reservations and the usage, so a job may be stopped in any stage.

mod ask;
mod caching;
mod conversation;
mod descriptions;
mod embedding;
mod messages;
mod omissions;
mod prepare;
mod relay;
mod reserve;
mod resolve;
mod result_files;
mod search;
mod sloppy_schema;
mod transcript;
mod validation;
mod withdrawal;

use std::ops::ControlFlow;

use ids::TraceContext;
use machine::Failure;
use tracing::Instrument as _;
use workflow::Agent;

use self::{
    ask::{Progress, ask},
    descriptions::with_mcp_tools,
    prepare::prepare,
    reserve::{Verdict, reserve},
    resolve::resolve,
};
pub(crate) use self::{embedding::link as embedding_link, reserve::reserve_search, validation::output};
use crate::{
    job::Job,
    outcome::{Plan, failed},
    permits::Permit,
};

/// Runs the attempt. Each stage is on the heap, so that a call that waits takes only the space of its present stage.
pub(crate) async fn run(
    job: &Job,
    agent: &Agent,
    timeout_ms: u64,
    trace: TraceContext,
    permit: &mut Permit<'_>,
) -> Result<Plan, Failure> {
    let (agent, timeout_ms) = match Box::pin(with_mcp_tools(job, agent, timeout_ms, permit)).await? {
        ControlFlow::Continue(described) => described,
        ControlFlow::Break(plan) => return Ok(plan),
    };
    let Some((call, query)) = Box::pin(prepare(job, agent, timeout_ms, permit)).await? else {
        return Ok(Plan::Gone);
    };
    match reserve(job, &call.claim, permit).await {
        Verdict::Allowed => {}
        // The failure is the session's, so it does not get the path of this step, as an `Err` would.
        Verdict::Stopped(failure) => return Ok(Plan::Resolved(failed(failure))),
        Verdict::Withdrawn => return Ok(Plan::Withdrawn),
    }
    let (span, progress) = (job.span(trace), Progress::new(job, call.since));
    let reply = Box::pin(ask(job, &call, query, &progress, permit)).instrument(span.clone()).await;
    Ok(Box::pin(resolve(job, &call.agent, reply)).instrument(span).await)
}
