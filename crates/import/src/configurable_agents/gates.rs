//! Quality gates. One that fails a run is a limit, and one that only reports is an alert rule.
//!
//! Configurable Agents checks its gates after each run, against that run's cost, tokens and time. A gate whose metric
//! is not among them counts as failed. `block_deploy` logs an error, and sets a flag that nothing reads.

use serde_json::json;
use workflow::yaml::Node;

use super::Converter;
use crate::{Kind, names::compact};

/// What the name of a metric may begin or end with.
const AGGREGATES: [&str; 5] = ["avg", "max", "min", "p95", "p99"];

/// The most that a run may use before it fails.
#[derive(Debug, Default)]
pub(super) struct Maxima {
    pub(super) cost_usd: Option<f64>,
    pub(super) tokens: Option<f64>,
    pub(super) seconds: Option<f64>,
}

/// A maximum or a minimum of a gate.
struct Bound<'a> {
    node: &'a Node,
    /// The metric without its aggregate.
    metric: &'a str,
    /// A bound for every run is one for the `max` or the `min` of all runs.
    aggregate: &'a str,
    is_max: bool,
    value: f64,
}

impl Maxima {
    /// Adds a bound, if it is one that a limit can hold.
    fn add(&mut self, bound: &Bound<'_>) -> bool {
        let (limit, value) = match (bound.metric, bound.aggregate, bound.is_max) {
            ("cost_usd", "max", true) => (&mut self.cost_usd, bound.value),
            ("total_tokens", "max", true) => (&mut self.tokens, bound.value),
            ("duration_ms", "max", true) => (&mut self.seconds, bound.value / 1e3),
            _ => return false,
        };
        *limit = Some(limit.map_or(value, |known| known.min(value)));
        true
    }
}

impl Bound<'_> {
    /// The condition of an alert rule that holds when the bound is violated.
    fn rule(&self, workflow: &str) -> Option<String> {
        let (of, value) = (format!("{{workflow={workflow}}}"), self.value);
        let (comparator, ms) = (if self.is_max { '>' } else { '<' }, value.max(1.0));
        Some(match (self.metric, self.aggregate, self.is_max) {
            ("duration_ms", "max", true) => format!("session_completion{of}.max > {ms}ms over 5m"),
            ("duration_ms", "avg", true) => format!("session_completion{of}.mean > {ms}ms over 24h"),
            ("duration_ms", percentile @ ("p95" | "p99"), true) => {
                format!("session_completion{of}.{percentile} > {ms}ms over 24h")
            }
            // Sessions that have not ended yet raise these means for a while.
            ("cost_usd", "avg", _) => {
                format!("session_cost_usd{of}.mean {comparator} {value} over 24h for 5m")
            }
            ("total_tokens", "avg", _) => {
                format!("session_tokens{of}.mean {comparator} {value} over 24h for 5m")
            }
            ("success_rate", _, false) => format!("session_completion{of}.ratio < {value} over 24h"),
            ("error_rate", _, true) => format!("session_completion{of}.failed > {value} over 24h"),
            _ => return None,
        })
    }
}

/// Splits a name such as `cost_usd_avg` or `avg_cost_usd`.
fn split(name: &str) -> (&str, Option<&str>) {
    let parts = [name.rsplit_once('_'), name.split_once('_').map(|(aggregate, metric)| (metric, aggregate))];
    let found = parts.into_iter().flatten().find(|(_, aggregate)| AGGREGATES.contains(aggregate));
    found.map_or((name, None), |(metric, aggregate)| (metric, Some(aggregate)))
}

/// Whether either system has a value for a metric.
fn is_measured(metric: &str) -> bool {
    ["cost_usd", "total_tokens", "duration_ms", "success_rate", "error_rate"].contains(&metric)
        || ["bottleneck_node", "bottleneck_percent"].contains(&metric)
}

impl Converter<'_, '_> {
    /// Adds the gates that fail a run to `maxima`, and the others to the alert rules.
    pub(super) fn gates(&mut self, workflow: &str, maxima: &mut Maxima) {
        let gates = self.root.get("config").get("gates");
        // The program accepts only the mapping. The list is the form of its documents and examples.
        let (list, on_fail) =
            if gates.is_list() { (gates, None) } else { (gates.get("gates"), gates.get("on_fail").text()) };
        for gate in list.items() {
            let action = gate.get("action").text().or(on_fail).unwrap_or("warn").to_lowercase();
            let name = gate.get("metric").text().unwrap_or_default();
            let (metric, aggregate) = split(name);
            if gate.get("enabled").flag() == Some(false) {
                self.notes.add(Kind::Unused, gate, "it is not enabled");
            } else if name.is_empty() || !["warn", "fail", "block_deploy"].contains(&action.as_str()) {
                self.notes.lost(gate, "expected a `metric`, and the action warn, fail or block_deploy");
            } else if is_measured(metric) {
                let bounds = [
                    (gate.get("max").or(gate.get("threshold")), true, "max"),
                    (gate.get("min").or(gate.get("min_threshold")), false, "min"),
                ];
                for (node, is_max, extreme) in bounds {
                    let Some(value) = node.number() else { continue };
                    let bound =
                        Bound { node, metric, aggregate: aggregate.unwrap_or(extreme), is_max, value };
                    if action != "fail" || !maxima.add(&bound) {
                        self.alert(workflow, gate, &bound, &action);
                    }
                }
                if !bounds.iter().any(|(node, ..)| node.exists()) {
                    self.notes.lost(gate, "expected `max` or `min`");
                }
                gate.get("name").text();
                gate.get("description").text();
            } else if on_fail == Some("fail") {
                let message = format!("Configurable Agents never computes `{name}`, and so fails every run");
                self.notes.lost(gate, &message);
            } else {
                let message =
                    format!("Configurable Agents never computes `{name}`, so its bounds decide nothing");
                self.notes.add(Kind::Unused, gate, &message);
            }
        }
    }

    fn alert(&mut self, workflow: &str, gate: &Node, bound: &Bound<'_>, action: &str) {
        let Some(when) = bound.rule(workflow) else {
            let message = "no limit or alert has this meaning: limits fail a session at a maximum of its cost, \
                           tokens or time, and alerts know only the mean of cost and tokens, and no minimum of time";
            self.notes.lost(bound.node, message);
            return;
        };
        let rule = compact(json!({
            "when": when,
            "severity": if action == "warn" { "warning" } else { "critical" },
            "action": gate.get("description").text(),
        }));
        let wanted = gate.get("name").or(gate.get("metric")).text().unwrap_or_default();
        let name = self.settings.alert(&format!("{workflow}: {wanted}"), rule);
        let prices = if bound.metric == "cost_usd" { ", which need `[prices]` for it" } else { "" };
        let message = format!("is the alert `{name}` in the settings{prices}");
        match action {
            "fail" => {
                self.notes.lost(bound.node, &format!("{message}; no session fails for what others did"))
            }
            "warn" => self.notes.setup(bound.node, &message),
            _ => self
                .notes
                .setup(bound.node, &format!("{message}; as in Configurable Agents, it blocks nothing")),
        }
    }
}
