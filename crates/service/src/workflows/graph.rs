//! The steps of a workflow as a graph.

use api::workflows::GraphNode;
use ids::{ScopeId, StepId};
use machine::{Definition, NodeKind};
use workflow::{SpecCache, Task};

/// The nodes of a definition, in the order of their numbers.
pub(crate) fn graph(specs: &SpecCache, definition: &Definition) -> Vec<GraphNode> {
    let numbered = || (0u16..).zip(&definition.nodes);
    // The node that runs each block, and what it calls the block.
    let mut entries = vec![(None, None); definition.blocks.len()];
    for (number, node) in numbered() {
        let mut names: Vec<Option<String>> = match &node.kind {
            NodeKind::Fork { branches: named } | NodeKind::Agent { tools: named, .. } => {
                named.iter().map(|(name, _)| Some(name.clone())).collect()
            }
            NodeKind::Branch { cases, otherwise } => {
                let cases = (1..=cases.len()).map(|case| format!("case {case}"));
                cases.chain(otherwise.map(|_| "otherwise".to_owned())).map(Some).collect()
            }
            NodeKind::Map { .. } | NodeKind::Loop { .. } => vec![None],
            NodeKind::Work
            | NodeKind::Task { .. }
            | NodeKind::Memory
            | NodeKind::Call
            | NodeKind::Child
            | NodeKind::Wait(_) => Vec::new(),
        };
        names.extend(node.recover.map(|_| Some("recover".to_owned())));
        for (block, via) in definition.blocks_of(number).into_iter().zip(names) {
            entries[usize::from(block)] = (Some(number), via);
        }
    }
    let nodes = numbered().map(|(number, node)| {
        let (inside, via) = entries[usize::from(node.block)].clone();
        GraphNode {
            node: number,
            name: node.name.clone(),
            kind: kind(specs, definition, StepId::new(ScopeId(0), number)).into(),
            after: node.after.clone(),
            inside,
            via,
            queue: if let NodeKind::Task { queue } = &node.kind { Some(queue.clone()) } else { None },
        }
    });
    nodes.collect()
}

/// The kind of a step, as the API names it.
pub(crate) fn kind(specs: &SpecCache, definition: &Definition, step: StepId) -> &'static str {
    let Some(node) = definition.nodes.get(usize::from(step.node)) else { return "unknown" };
    match &node.kind {
        NodeKind::Agent { .. } => "agent",
        NodeKind::Memory => "memory",
        NodeKind::Child => "child",
        NodeKind::Work | NodeKind::Call => {
            specs.get(definition, step.node).map_or("unknown", |spec| task_kind(&spec.task))
        }
        NodeKind::Task { .. } => "task",
        NodeKind::Branch { .. } => "branch",
        NodeKind::Fork { .. } => "fork",
        NodeKind::Map { .. } => "map",
        NodeKind::Loop { .. } => "loop",
        NodeKind::Wait(_) => "wait",
    }
}

/// The kind of a step whose node alone does not tell it.
const fn task_kind(task: &Task) -> &'static str {
    match task {
        Task::Agent(_) => "agent",
        Task::Http(_) => "http",
        Task::Mcp(_) => "mcp",
        Task::Memory(_) => "memory",
        Task::Child { .. } => "child",
        Task::External(_) => "task",
        Task::Value(_)
        | Task::Template(_)
        | Task::Branch(_)
        | Task::Map(_)
        | Task::Batches { .. }
        | Task::Loop(_)
        | Task::Nothing => "value",
    }
}
