//! `[transcripts]`: whether sessions keep what their models were asked.

use serde::{Deserialize, Serialize};

/// Transcripts: the rendered request and the reasoning of every call to a model, stored with its session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Transcripts {
    /// Whether the calls that this node makes get one.
    pub enabled: bool,
}
