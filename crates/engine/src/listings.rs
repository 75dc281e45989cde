//! The steps that the compiler adds in order to ask a worker for the tools of an agent.

use machine::Definition;
use workflow::{ListSource, Spec, Task};

/// The tools that are described by the output of the step with this id. Empty for any other step.
pub(crate) fn listed_tools(definition: &Definition, id: &str) -> Vec<String> {
    let source = ListSource::Step(id.to_owned());
    let agents = definition.nodes.iter().filter(|node| id.starts_with(node.name.as_str()));
    let tools = agents.filter_map(|node| Spec::parse(&node.spec).ok()).flat_map(|spec| match spec.task {
        Task::Agent(agent) => agent.tools,
        _ => Vec::new(),
    });
    let listings = tools.filter_map(|tool| tool.listing).filter(|listing| listing.source == source);
    listings.map(|listing| listing.tool).collect()
}
