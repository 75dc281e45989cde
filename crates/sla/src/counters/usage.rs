//! Calls, tokens and cost, by provider, model and role.

use std::collections::BTreeMap;

use machine::ledger::{Sample, Spending};
use prometheus_client::metrics::MetricType::Counter;

use super::table::unless_empty;
use crate::{metrics::Snapshot, prometheus::Scope};

/// What one model has done for one role since the process started.
#[derive(Debug, Clone, Default)]
pub(super) struct ModelUsage {
    answers: u64,
    spending: Spending,
}

impl ModelUsage {
    pub(super) fn record(&mut self, sample: &Sample) {
        self.answers += u64::from(sample.success == Some(true));
        self.spending += sample.spending;
    }

    /// Number of tokens, in and out.
    pub(super) fn tokens(&self) -> u64 {
        self.spending.usage.tokens_in.saturating_add(self.spending.usage.tokens_out)
    }
}

/// Adds the usage, which is by provider, model and role.
pub(super) fn collect(snapshot: &mut Snapshot, all: &BTreeMap<[String; 3], ModelUsage>, region: &str) {
    let texts = |labels: &[String; 3]| {
        let [provider, model, role] = labels.clone().map(Some);
        [unless_empty(region), provider, model, role]
    };
    let mut add = |name: &str, help: &str, value: fn(&ModelUsage) -> u64| {
        let samples = all.iter().map(|(labels, usage)| (texts(labels), value(usage)));
        let labels = ["region", "provider", "model", "role"];
        snapshot.family(Counter, name, &Scope::Replicas.help(help), labels, Some(samples));
    };
    add("orchestra_model_answers", "Model answers", |usage| usage.answers);
    add("orchestra_model_calls", "Model calls, including failed ones", |usage| usage.spending.calls);
    let help = "Calls of models without a price, whose cost is missing";
    add("orchestra_model_unpriced_calls", help, |usage| usage.spending.unpriced_calls);
    let help = "Calls whose tokens are estimates";
    add("orchestra_model_estimated_calls", help, |usage| usage.spending.estimated_calls);
    let help = "Calls that were stopped or cut off, for which the vendor may bill more than is counted";
    add("orchestra_model_interrupted_calls", help, |usage| usage.spending.interrupted_calls);
    let help = "Cost of all calls, including failed ones and embeddings, in millionths of a US dollar";
    add("orchestra_model_cost_microusd", help, |usage| usage.spending.usage.cost_microusd);

    let tokens = all.iter().flat_map(|(labels, ModelUsage { spending, .. })| {
        [("in", spending.usage.tokens_in), ("out", spending.usage.tokens_out)].map(|(direction, count)| {
            let [region, provider, model, role] = texts(labels);
            ([region, provider, model, role, Some(direction.to_owned())], count)
        })
    });
    snapshot.family(
        Counter,
        "orchestra_model_tokens",
        &Scope::Replicas.help("Tokens sent and received"),
        ["region", "provider", "model", "role", "direction"],
        Some(tokens),
    );
}
