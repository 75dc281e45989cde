//! The pages of `docs/runbooks/`, which nodes serve so that the links of alerts work without any other site.

macro_rules! pages {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../../../../docs/runbooks/", $name, ".md"))),)*]
    };
}

/// The name and the Markdown of each runbook.
pub const RUNBOOKS: &[(&str, &str)] = pages![
    "agent-fallback-rate",
    "archive-failing",
    "backup-damaged",
    "backup-not-verified",
    "backup-overdue",
    "budget-burn",
    "cache-hit-rate",
    "capacity",
    "certificate-expires",
    "clock-offset",
    "disk-usage",
    "error-spike",
    "foreign-partner",
    "geo-degraded",
    "high-latency",
    "mean-above-target",
    "memory-usage",
    "node-down",
    "old-dead-letters",
    "open-files",
    "orphans",
    "provider-down",
    "queue-depth",
    "quorum-lost",
    "recovery-activations",
    "redis-down",
    "redis-memory",
    "replica-stopped",
    "replicas-differ",
    "scrub-failed",
    "session-failures",
    "session-initialization",
    "standby-cut-off",
    "standby-diverged",
    "stranded-tasks",
    "takeover",
    "task-duration",
    "task-error-rate",
    "tenant-budget",
    "two-owners",
    "version-skew",
    "worker-count",
    "writes-stopped",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use sla::alert::{built_in, burn_rate_rules, link_runbooks};

    use super::*;

    #[test]
    fn every_built_in_rule_has_a_runbook_and_every_runbook_a_rule() {
        let mut rules = [built_in(), burn_rate_rules(&sla::built_in(3))].concat();
        link_runbooks(&mut rules, "");
        let linked: BTreeSet<_> = rules.into_iter().map(|rule| rule.runbook_url.unwrap()).collect();
        let pages: BTreeSet<_> = RUNBOOKS.iter().map(|(name, _)| format!("/{name}.md")).collect();
        assert_eq!(linked, pages);
        for (name, text) in RUNBOOKS {
            assert!(
                ["**Meaning.**", "**Impact.**", "**Fix.**"].iter().all(|part| text.contains(*part)),
                "{name}"
            );
            assert!(!text.contains("]("), "{name}: a node serves no other page that a link could lead to");
        }
    }
}
