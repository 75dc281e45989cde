//! The descriptions and schemas of tools that take them from an MCP server or from another workflow.

use std::{borrow::Cow, collections::HashMap, pin::pin, sync::Arc};

use machine::{Failure, NodeKind};
use serde_json::Value;
use workflow::{Agent, ListSource, Listing, Task};

use crate::{catalog, job::Job, outbound, permits::Permit, texts};

/// The agent with the descriptions and schemas of its MCP tools; `None` if it is no longer needed.
pub(super) async fn with_mcp_tools<'a>(
    job: &Job,
    agent: &'a Agent,
    permit: &mut Permit<'_>,
) -> Result<Option<Cow<'a, Agent>>, Failure> {
    if agent.tools.iter().all(|tool| tool.listing.is_none()) {
        return Ok(Some(Cow::Borrowed(agent)));
    }
    let Some(caller) = outbound::caller(job)? else { return Ok(None) };
    let (mut agent, mut lists) = (agent.clone(), HashMap::<String, Value>::new());
    for tool in &mut agent.tools {
        let Some(Listing { source, tool: name }) = tool.listing.take() else { continue };
        let described = match source {
            ListSource::Server(server) => {
                permit.released(pin!(job.context.services.tools.describe(&caller, &server, &name))).await
            }
            ListSource::Step(step) => {
                let list = match lists.remove(&step) {
                    Some(list) => Some(list),
                    None => texts::parsed(job, &format!("steps.{step}.output"), "value_unavailable").await?,
                };
                let Some(list) = list else { return Ok(None) };
                tools::mcp::describe(lists.entry(step).or_insert(list), &name)
            }
        };
        (tool.description, tool.arguments) = described.map_err(outbound::failure)?;
    }
    Ok(Some(Cow::Owned(agent)))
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
