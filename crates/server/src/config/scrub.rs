//! `[scrub]`: how often a node reads all its rows.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Scheduled scrubs: a node reads every row of its replicas, to find damage on its disk before the rows are needed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Scrub {
    /// Time between two scrubs, such as `12h`, or `off`. Default: `7d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
}

impl Scrub {
    /// The time between two scrubs, with or without the table; `None` if they are off.
    pub(crate) fn interval(table: Option<&Self>) -> Result<Option<Duration>, String> {
        service::upkeep::parse_interval("scrub.every", table.and_then(|scrub| scrub.every.as_deref()))
    }
}
