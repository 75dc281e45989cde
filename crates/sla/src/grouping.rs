//! The labels by which measurements are grouped.

use std::{borrow::Cow, fmt, str::FromStr};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::{Detail, Measured, PeriodError, Series, SeriesRef};

const LABEL_PREFIX: &str = "label:";

/// The groupings that have a fixed name.
const NAMED: [(&str, Grouping); 8] = [
    ("region", Grouping::Region),
    ("tenant", Grouping::Tenant),
    ("workflow", Grouping::Workflow),
    ("version", Grouping::Version),
    ("root_workflow", Grouping::RootWorkflow),
    ("role", Grouping::Role),
    ("provider", Grouping::Provider),
    ("model", Grouping::Model),
];

/// What measurements are grouped by.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Grouping {
    /// The region.
    Region,
    /// The tenant.
    Tenant,
    /// The session's own workflow.
    Workflow,
    /// The version of that workflow.
    Version,
    /// The workflow at the root of the session's tree. For a root, that is its own.
    RootWorkflow,
    /// The agent's role.
    Role,
    /// The provider.
    Provider,
    /// The model.
    Model,
    /// The label of sessions with this name.
    Label(String),
}

impl Grouping {
    /// The kind of cell that has this label.
    #[must_use]
    pub fn detail(&self) -> Detail {
        match self {
            Self::Region | Self::Tenant | Self::Role | Self::Provider => Detail::Totals,
            Self::Workflow | Self::Version | Self::RootWorkflow | Self::Model | Self::Label(_) => {
                Detail::Full
            }
        }
    }

    /// The name of the group that has a series of a region; empty if the label does not apply to it.
    #[must_use]
    pub fn value<'a>(&self, region: &'a str, series: &'a Series) -> Cow<'a, str> {
        self.label(region, series.as_ref())
    }

    pub(crate) fn label<'a>(&self, region: &'a str, series: SeriesRef<'a>) -> Cow<'a, str> {
        Cow::Borrowed(match self {
            Self::Region => region,
            Self::Tenant => series.tenant,
            Self::Version if series.version > 0 => return series.version.to_string().into(),
            Self::Version => "",
            Self::RootWorkflow if !series.root_workflow.is_empty() => series.root_workflow,
            Self::Workflow | Self::RootWorkflow => series.workflow,
            Self::Role => series.role,
            Self::Provider => series.provider,
            Self::Model => series.model,
            Self::Label(wanted) => {
                series.labels.iter().find(|(name, _)| name == wanted).map_or("", |(_, value)| value.as_str())
            }
        })
    }

    /// Checks that the ledger counts by this label.
    ///
    /// # Errors
    ///
    /// It is a label of sessions that is not declared, and that no series has.
    pub fn check(&self, measured: &Measured) -> Result<(), PeriodError> {
        match self {
            Self::Label(name) if !measured.knows_label(name) => Err(PeriodError(format!(
                "by: the label {name:?} is not counted; expected one that `sla.labels` declares: {:?}",
                measured.labels
            ))),
            _ => Ok(()),
        }
    }
}

fn names() -> [&'static str; NAMED.len()] {
    NAMED.map(|(name, _)| name)
}

impl FromStr for Grouping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(name) = text.strip_prefix(LABEL_PREFIX).filter(|name| !name.is_empty()) {
            return Ok(Self::Label(name.to_owned()));
        }
        let named = NAMED.into_iter().find_map(|(name, grouping)| (name == text).then_some(grouping));
        named.ok_or_else(|| {
            format!("expected one of {} or {LABEL_PREFIX}NAME; found {text:?}", names().join(", "))
        })
    }
}

impl fmt::Display for Grouping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Label(name) = self {
            return write!(f, "{LABEL_PREFIX}{name}");
        }
        f.write_str(NAMED.into_iter().find(|(_, grouping)| grouping == self).map_or("", |(name, _)| name))
    }
}

impl TryFrom<String> for Grouping {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Grouping> for String {
    fn from(grouping: Grouping) -> Self {
        grouping.to_string()
    }
}

impl JsonSchema for Grouping {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Grouping".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let pattern = format!("^({}|{LABEL_PREFIX}.+)$", names().join("|"));
        json_schema!({"type": "string", "pattern": pattern})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back_and_others_are_refused() {
        for name in names().into_iter().chain(["label:team"]) {
            assert_eq!(name.parse::<Grouping>().unwrap().to_string(), name);
        }
        for name in ["", "label:", "team"] {
            assert!(name.parse::<Grouping>().unwrap_err().contains("model or label:NAME"), "{name}");
        }
    }
}
