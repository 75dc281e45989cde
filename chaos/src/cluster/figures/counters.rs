//! The counters for Prometheus: over all its restarts, a node counts nothing twice.

use std::collections::BTreeMap;

use super::truth::{Facts, Figure};

const COUNTERS: [(&str, Figure); 6] = [
    ("orchestra_model_cost_microusd_total", Figure::Cost),
    ("orchestra_model_tokens_total", Figure::Tokens),
    ("orchestra_model_calls_total", Figure::Calls),
    ("orchestra_model_interrupted_calls_total", Figure::Interrupted),
    ("orchestra_session_completion_seconds_count", Figure::Completed),
    ("orchestra_agent_response_seconds_count", Figure::Answered),
];

/// What the ended processes of each node have counted at least, by the URL of the node.
#[derive(Default)]
pub(super) struct Counters(BTreeMap<String, [f64; COUNTERS.len()]>);

impl Counters {
    /// The sum of each counter over its series, and over the processes of the node.
    fn totals(&self, url: &str, metrics: &str) -> [f64; COUNTERS.len()] {
        let mut totals = self.0.get(url).copied().unwrap_or_default();
        for (total, (name, _)) in totals.iter_mut().zip(COUNTERS) {
            let series = metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(['{', ' ']));
            *total += series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
        }
        totals
    }

    /// Keeps the last metrics of a process that is about to end.
    pub(super) fn keep(&mut self, url: &str, metrics: &str) {
        self.0.insert(url.to_owned(), self.totals(url, metrics));
    }

    /// Begins anew for a node that has lost its disk, and with it the knowledge of what it has counted.
    pub(super) fn forget(&mut self, url: &str) {
        self.0.remove(url);
    }

    /// What is wrong with the metrics of a node. It may have missed some facts, unless it `has_seen_all`.
    pub(super) fn differences(
        &self,
        url: &str,
        metrics: &str,
        facts: &Facts,
        has_seen_all: bool,
    ) -> Vec<String> {
        let mut differences = Vec::new();
        for (counted, (name, figure)) in self.totals(url, metrics).into_iter().zip(COUNTERS) {
            let all = figure.value(facts.iter().map(|(_, fact)| *fact)).unwrap_or_default();
            if counted > all || has_seen_all && counted < all {
                differences.push(format!("/metrics: {name} has increased by {counted} of {all}"));
            }
        }
        differences
    }
}
