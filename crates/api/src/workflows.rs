//! Workflows: the named definitions from which sessions start.

use std::{borrow::Cow, collections::BTreeMap};

use ids::{Digest, Timestamp};
use schemars::{JsonSchema, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Done, Text,
    endpoint::{Describe, Endpoint},
    operations::Operation,
};

/// Maximum number of applied workflows in a page.
pub const PAGE_MAX: usize = 1_000;
/// Maximum number of workflows of a tenant.
pub const WORKFLOWS_MAX: usize = 100_000;

/// Lists the tenant's workflows and the built-in ones.
pub const LIST: Endpoint<ListQuery, (), WorkflowList> = Endpoint::new(Operation::ListWorkflows, |doc| {
    doc.summary("List workflows");
});

/// Stores a workflow. The body is its source, in YAML or JSON.
pub const APPLY: Endpoint<(), (), AppliedWorkflow> = Endpoint::new(Operation::ApplyWorkflow, |doc| {
    doc.summary("Store the workflow in the body, under its own name")
        .description("The body is the source of the workflow, at most 1 MiB; 422 if it does not compile.")
        .body_as("application/yaml", json_schema!({"type": "string", "minLength": 1}))
        .body_as("application/json", json_schema!({"type": "object", "required": ["name", "steps"]}));
});

/// Gets a version of a workflow.
pub const GET: Endpoint<WorkflowQuery, (), Workflow> = Endpoint::new(Operation::GetWorkflow, |doc| {
    doc.summary("Get a workflow with its source, its inputs, its graph and its versions");
});

/// Deletes a workflow.
pub const DELETE: Endpoint<(), (), Done> = Endpoint::new(Operation::DeleteWorkflow, |doc| {
    doc.summary("Delete a workflow; the sessions that have started from it go on");
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &APPLY, &GET, &DELETE];

/// Selects a page of workflows.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Page size, without the built-in workflows; values outside 1 to 1,000 are clamped.
    #[serde(default = "whole_page")]
    pub limit: usize,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

fn whole_page() -> usize {
    PAGE_MAX
}

/// A page of the workflows that a tenant can start.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowList {
    /// The tenant's workflows by name. On the first page, the built-in ones follow them.
    pub workflows: Vec<WorkflowSummary>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// The revision with which a router has deleted a workflow, by name. Absent if there is none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deleted: BTreeMap<String, u64>,
}

/// A workflow without its source.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowSummary {
    /// Name of the workflow.
    pub name: String,
    /// Hash of its definition. Absent if it is built in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub definition: Option<Text<Digest>>,
    /// Number of its latest version. Absent if it is built in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// When that version was applied. Absent if it is built in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_at: Option<Text<Timestamp>>,
    /// Whether it comes with Orchestra. Absent if it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub built_in: bool,
    /// Tells which region has the latest version: it grows whenever a router applies the workflow. 0 if none has.
    #[serde(default)]
    pub revision: u64,
}

/// A workflow that has been stored.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppliedWorkflow {
    /// Name of the workflow.
    pub name: String,
    /// Hash of its definition.
    pub definition: Text<Digest>,
    /// Number of its latest version.
    pub version: u32,
    /// What is valid, but probably not meant. Absent if there is nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Selects a version of a workflow.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WorkflowQuery {
    /// Number of the version; by default, the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = u32::MAX))]
    pub version: Option<u32>,
}

/// A version of a workflow.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Workflow {
    /// Name of the workflow.
    pub name: String,
    /// Hash of its definition.
    pub definition: Text<Digest>,
    /// Its source, in YAML or JSON.
    pub source: String,
    /// Number of this version. Absent if it is built in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The latest 20 versions, newest first, as far as they were recorded.
    #[serde(default)]
    pub versions: Vec<WorkflowVersion>,
    /// The inputs that it declares; null if it takes any JSON.
    #[serde(default)]
    pub inputs: Option<Vec<WorkflowInput>>,
    /// Its steps.
    #[serde(default)]
    pub graph: Vec<GraphNode>,
}

/// A version of a workflow, without its source.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowVersion {
    /// Its number.
    pub version: u32,
    /// Hash of its definition.
    pub definition: Text<Digest>,
    /// When it was applied.
    pub applied_at: Text<Timestamp>,
}

/// An input of a workflow.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowInput {
    /// Its name.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    #[schemars(extend("enum" = ["string", "integer", "number", "boolean", "list", "object", "any"]))]
    pub kind: Cow<'static, str>,
    /// Whether it has no default.
    pub required: bool,
    /// Its value if none is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Value>,
    /// What it is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// A step as its workflow defines it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct GraphNode {
    /// Its number, which is also its index in the graph.
    pub node: u16,
    /// Its name.
    pub name: String,
    /// The kind of step, as in sessions.
    pub kind: Cow<'static, str>,
    /// The nodes that must end first.
    pub after: Vec<u16>,
    /// The node that contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inside: Option<u16>,
    /// The part of that node that it is in: the name of a tool or of a branch, `case 1`, `otherwise` or `recover`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
    /// The queue of a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
}
