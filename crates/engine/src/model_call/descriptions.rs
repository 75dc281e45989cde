//! The descriptions and schemas of tools that take them from an MCP server or from another workflow.

use std::{borrow::Cow, collections::HashMap, ops::ControlFlow, pin::pin, sync::Arc, time::Duration};

use machine::{Failure, NodeKind, StepDetail};
use serde_json::{Value, json};
use tokio::time::Instant;
use workflow::{Agent, ListSource, Listing, Task};

use super::sloppy_schema;
use crate::{
    catalog,
    job::Job,
    outbound,
    outcome::{Plan, failed_with_pause},
    permits::Permit,
    texts,
};

/// The description of a tool that its server has had in an earlier turn. Vendors refuse the calls of that turn unless
/// the request has tools.
const GONE: &str = "This tool is no longer available. Do not call it.";

/// The agent with the descriptions and schemas of its MCP tools, and what is left of its timeout, which is zero for
/// none. The attempt ends here if a server fails, or if it is no longer needed.
pub(super) async fn with_mcp_tools<'a>(
    job: &Job,
    agent: &'a Agent,
    timeout_ms: u64,
    permit: &mut Permit<'_>,
) -> Result<ControlFlow<Plan, (Cow<'a, Agent>, u64)>, Failure> {
    if agent.tools.iter().all(|tool| tool.listing.is_none()) {
        return Ok(ControlFlow::Continue((Cow::Borrowed(agent), timeout_ms)));
    }
    let has_turns = job.read(|rows| Ok(matches!(rows.row.detail, StepDetail::Turn { .. })))?;
    let Some((mut caller, has_turns)) = outbound::caller(job)?.zip(has_turns) else {
        return Ok(ControlFlow::Break(Plan::Gone));
    };
    let began = Instant::now();
    let left_ms = || {
        let used = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        timeout_ms.saturating_sub(used).max(u64::from(timeout_ms > 0))
    };
    let (mut agent, mut lists) = (agent.clone(), HashMap::<String, Value>::new());
    for tool in &mut agent.tools {
        let Some(Listing { source, tool: name }) = tool.listing.clone() else { continue };
        let described = match source {
            ListSource::Server(server) => {
                caller.timeout = Duration::from_millis(left_ms());
                permit.released(pin!(job.context.services.tools.describe(&caller, &server, &name))).await
            }
            ListSource::Step(step) => {
                let list = match lists.remove(&step) {
                    Some(list) => Some(list),
                    None => texts::parsed(job, &format!("steps.{step}.output"), "value_unavailable").await?,
                };
                let Some(list) = list else { return Ok(ControlFlow::Break(Plan::Gone)) };
                tools::mcp::describe(lists.entry(step).or_insert(list), &name)
            }
        };
        (tool.description, tool.arguments) = match described {
            Ok((description, mut schema)) => {
                sloppy_schema::mend(&mut schema);
                (description, schema)
            }
            // Before the first turn, it is rather a wrong name in the workflow, and no model has been paid yet.
            Err(error) if error.code == "tool_unknown" && has_turns => {
                (GONE.to_owned(), json!({"type": "object", "properties": {}}))
            }
            Err(error) => {
                let pause = outbound::pause(&error);
                let resolution = failed_with_pause(job.with_path(outbound::failure(error)), pause);
                return Ok(ControlFlow::Break(Plan::Resolved(resolution)));
            }
        };
    }
    Ok(ControlFlow::Continue((Cow::Owned(agent), left_ms())))
}

/// Describes the tools that are workflows and leave that to them. It reads the catalog for every turn.
pub(super) async fn describe_tools(job: &Job, tenant: &str, agent: &mut Agent) -> Result<(), Failure> {
    let Some(definition) = job.read(|rows| Ok(Arc::clone(rows.definition)))? else { return Ok(()) };
    let NodeKind::Agent { tools, .. } = &definition.nodes[usize::from(job.work.step.node)].kind else {
        return Ok(());
    };
    for tool in agent.tools.iter_mut().filter(|tool| tool.is_incomplete()) {
        let block = tools.iter().find(|(name, _)| *name == tool.name).map(|(_, block)| usize::from(*block));
        let node = block.and_then(|block| definition.blocks.get(block)?.nodes.first().copied());
        let Some(Ok(spec)) = node.map(|node| job.context.services.specs.get(&definition, node)) else {
            continue;
        };
        let Task::Child { workflow, .. } = &spec.task else { continue };
        let declared = catalog::find_workflow(job, tenant, workflow).await?.declared;
        if tool.description.is_empty() {
            let own = Some(declared.description.clone()).filter(|text| !text.is_empty());
            tool.description = own.unwrap_or_else(|| format!("Runs the workflow {workflow}."));
        }
        if tool.arguments.is_null() {
            tool.arguments = declared.inputs.schema();
        }
    }
    Ok(())
}
