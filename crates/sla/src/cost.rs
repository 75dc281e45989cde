//! What calls of models have used, as reports show it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Spending;

/// Tokens, cost and numbers of calls of models. What release 0.4 has recorded has only the first three.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cost {
    /// The cost, in millionths of a US dollar.
    pub cost_microusd: u64,
    /// Tokens sent to models.
    pub tokens_in: u64,
    /// Tokens that models have written.
    pub tokens_out: u64,
    /// Tokens sent that were read from a provider's cache.
    #[serde(default)]
    pub tokens_cached: u64,
    /// Tokens sent that were written to a provider's cache.
    #[serde(default)]
    pub tokens_cache_written: u64,
    /// Tokens written that were reasoning.
    #[serde(default)]
    pub tokens_reasoning: u64,
    /// Number of calls, including failed ones.
    #[serde(default)]
    pub calls: u64,
    /// Calls of models without a price. Their cost is missing.
    #[serde(default)]
    pub unpriced_calls: u64,
    /// Calls whose tokens are estimates.
    #[serde(default)]
    pub estimated_calls: u64,
    /// Calls that were stopped, or cut off by a crash. The vendor may have billed more than is known of them.
    #[serde(default)]
    pub interrupted_calls: u64,
    /// Attempts of agents that a new leader has sent again. Their earlier calls count once the former leader is back.
    #[serde(default)]
    pub repeated_attempts: u64,
    /// Answers that came from the cluster's cache.
    #[serde(default)]
    pub cache_hits: u64,
    /// What the answers from the cache would have cost, in millionths of a US dollar.
    #[serde(default)]
    pub saved_microusd: u64,
}

impl From<Spending> for Cost {
    fn from(spending: Spending) -> Self {
        Self {
            cost_microusd: spending.usage.cost_microusd,
            tokens_in: spending.usage.tokens_in,
            tokens_out: spending.usage.tokens_out,
            tokens_cached: spending.tokens_cached,
            tokens_cache_written: spending.tokens_cache_written,
            tokens_reasoning: spending.tokens_reasoning,
            calls: spending.calls,
            unpriced_calls: spending.unpriced_calls,
            estimated_calls: spending.estimated_calls,
            interrupted_calls: spending.interrupted_calls,
            repeated_attempts: spending.repeated_attempts,
            cache_hits: spending.cache_hits,
            saved_microusd: spending.saved_microusd,
        }
    }
}
