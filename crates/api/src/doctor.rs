//! The checks of `orchestra doctor` that only nodes can run.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
};

/// Examines every node of the cluster.
pub const DIAGNOSE: Endpoint<(), Diagnose, Diagnosis> = Endpoint::new(Operation::DiagnoseCluster, |doc| {
    doc.summary("Let every node check its host, its peers and the services that it uses");
    doc.description("Needs no quorum, and takes less than 10 s. A failed check does not fail the request.");
    doc.optional_body();
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&DIAGNOSE];

/// How thoroughly to examine.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Diagnose {
    /// Let every node also call a model of each provider, which costs a few tokens.
    #[serde(default)]
    pub probe: bool,
}

/// The results of all checks.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// Those of the cluster as a whole, followed by those of each node.
    pub checks: Vec<Finding>,
    /// The nodes that have examined themselves.
    pub nodes: Vec<ExaminedNode>,
}

/// A node that has examined itself.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ExaminedNode {
    /// Id of the node.
    pub id: u64,
    /// Name of the node.
    pub name: String,
    /// Its release.
    pub version: String,
    /// Hash of the settings that should be the same on every node. No secret is part of it.
    pub config_hash: String,
    /// The configuration in effect, without secrets.
    pub config: Value,
}

/// The result of one check.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// Name of the check, such as `disk space`.
    pub check: String,
    /// What it was run on, if there can be several, such as the name of a provider.
    pub subject: Option<String>,
    /// Name of the node that it concerns; null for the cluster as a whole.
    pub node: Option<String>,
    /// The verdict.
    pub status: FindingStatus,
    /// What was found.
    pub detail: String,
    /// What to do. With the status `ok`, it is optional advice.
    pub remedy: Option<String>,
}

/// The verdict of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FindingStatus {
    /// Nothing is wrong.
    Ok,
    /// The check does not apply, or the token or the release does not allow it.
    Skipped,
    /// Everything works, but something needs attention.
    Warning,
    /// Something does not work.
    Failed,
}

impl Finding {
    fn new(check: &str, status: FindingStatus, detail: String) -> Self {
        Self { check: check.to_owned(), subject: None, node: None, status, detail, remedy: None }
    }

    /// A check that has passed.
    #[must_use]
    pub fn ok(check: &str, detail: impl Into<String>) -> Self {
        Self::new(check, FindingStatus::Ok, detail.into())
    }

    /// A check that was not run, and why.
    #[must_use]
    pub fn skipped(check: &str, reason: impl Into<String>) -> Self {
        Self::new(check, FindingStatus::Skipped, reason.into())
    }

    /// Something that works, but needs attention.
    #[must_use]
    pub fn warning(check: &str, detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(check, FindingStatus::Warning, detail.into()).with_remedy(remedy)
    }

    /// Something that does not work.
    #[must_use]
    pub fn failed(check: &str, detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(check, FindingStatus::Failed, detail.into()).with_remedy(remedy)
    }

    /// Adds what to do.
    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    /// Names what the check was run on.
    #[must_use]
    pub fn about(self, subject: &str) -> Self {
        Self { subject: Some(subject.to_owned()), ..self }
    }

    /// Names the node that it concerns.
    #[must_use]
    pub fn on_node(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }
}

/// Applies `redact` to every text in a value. The names of fields stay, so that the value keeps its form.
pub fn redact_texts(value: &mut Value, redact: &dyn Fn(&str) -> String) {
    match value {
        Value::String(text) => *text = redact(text),
        Value::Array(items) => items.iter_mut().for_each(|item| redact_texts(item, redact)),
        Value::Object(fields) => fields.values_mut().for_each(|field| redact_texts(field, redact)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
