//! The `[simulated]` table.

use std::{num::NonZeroUsize, path::PathBuf};

use providers::simulated;
use serde::{Deserialize, Serialize};

use super::Config;

/// A provider that makes up the answers of models, for trials and tests. It never runs beside a configured one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Simulated {
    /// Whether it runs if no provider is configured. By default only under `orchestra dev`, or with `replies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// File of replies: a JSON list of `{"contains", "reply"}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replies: Option<PathBuf>,
    /// Maximum concurrent calls. Default: 64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<NonZeroUsize>,
    /// Latency, faults and other behaviour.
    pub behaviour: simulated::Options,
}

impl Config {
    /// Whether the simulated provider answers for all roles.
    #[must_use]
    pub fn simulates(&self) -> bool {
        self.providers.is_empty()
            && self.simulated.enabled.unwrap_or_else(|| self.simulated.replies.is_some())
    }

    /// Applies the default of `orchestra dev`.
    pub fn simulate_by_default(&mut self) {
        self.simulated.enabled.get_or_insert(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dev_or_a_setting_simulates() {
        for (text, as_node, under_dev) in [
            ("", false, true),
            ("simulated = {concurrency = 9, behaviour = {latency_max_ms = 900}}", false, true),
            ("simulated.enabled = true", true, true),
            ("simulated.replies = 'replies.json'", true, true),
            ("simulated = {enabled = false, replies = 'replies.json'}", false, false),
            ("simulated.enabled = true\nproviders.p = {wire = 'openai', base_url = ''}", false, false),
        ] {
            let mut config = Config::parse(text).unwrap();
            assert_eq!(config.simulates(), as_node, "{text}");
            config.simulate_by_default();
            assert_eq!(config.simulates(), under_dev, "{text}");
        }
    }
}
