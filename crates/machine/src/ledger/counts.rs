//! What a cell of the ledger holds.

use core::ops::AddAssign;

use super::Histogram;
use crate::{Charge, Pricing, Usage};

/// The counts of one series in one period.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Counts {
    /// Number of successes.
    pub good: u64,
    /// Number of failures.
    pub bad: u64,
    /// Durations of successes.
    pub durations: Histogram,
    /// What calls of models have used.
    pub spending: Spending,
}

impl Counts {
    /// Adds a measurement.
    pub fn record(&mut self, sample: &Sample) {
        self.good = self.good.saturating_add(u64::from(sample.success == Some(true)));
        self.bad = self.bad.saturating_add(u64::from(sample.success == Some(false)));
        if let Some(micros) = sample.micros {
            self.durations.record(micros);
        }
        self.spending += sample.spending;
    }
}

impl AddAssign<&Self> for Counts {
    fn add_assign(&mut self, more: &Self) {
        self.good = self.good.saturating_add(more.good);
        self.bad = self.bad.saturating_add(more.bad);
        self.durations += &more.durations;
        self.spending += more.spending;
    }
}

/// One measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sample {
    /// Whether it is a success or a failure; `None` if it only adds spending.
    pub success: Option<bool>,
    /// The duration of a success.
    pub micros: Option<u64>,
    /// What calls of models have used.
    pub spending: Spending,
}

impl Sample {
    /// A success or a failure without a duration.
    #[must_use]
    pub fn outcome(success: bool) -> Self {
        Self { success: Some(success), ..Self::default() }
    }

    /// A success that took this long.
    #[must_use]
    pub fn duration(micros: u64) -> Self {
        Self { micros: Some(micros), ..Self::outcome(true) }
    }
}

/// Tokens, cost and numbers of calls of models.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Spending {
    /// Tokens and cost.
    pub usage: Usage,
    /// Tokens sent that were read from a provider's cache.
    pub tokens_cached: u64,
    /// Tokens sent that were written to a provider's cache.
    pub tokens_cache_written: u64,
    /// Tokens received that were reasoning.
    pub tokens_reasoning: u64,
    /// Number of calls, including failed ones.
    pub calls: u64,
    /// Calls that used tokens of a model without a price.
    pub unpriced_calls: u64,
    /// Calls whose tokens are estimates.
    pub estimated_calls: u64,
    /// Calls that were stopped, or cut off by a crash. The vendor may have billed more than is known of them.
    pub interrupted_calls: u64,
    /// Attempts of agents that a new leader has sent again. Only the former leader knows which calls they had made.
    pub repeated_attempts: u64,
    /// Answers that came from the cache.
    pub cache_hits: u64,
    /// What the answers from the cache would have cost, in millionths of a US dollar.
    pub saved_microusd: u64,
}

impl From<Charge> for Spending {
    /// The spending of one call.
    fn from(Charge { usage, token_details, pricing, is_interrupted }: Charge) -> Self {
        let used_tokens = usage.tokens_in > 0 || usage.tokens_out > 0;
        Self {
            usage,
            tokens_cached: token_details.cached,
            tokens_cache_written: token_details.cache_written,
            tokens_reasoning: token_details.reasoning,
            calls: 1,
            unpriced_calls: u64::from(pricing == Pricing::Unpriced && used_tokens),
            estimated_calls: token_details.estimated.into(),
            interrupted_calls: is_interrupted.into(),
            ..Self::default()
        }
    }
}

impl AddAssign for Spending {
    fn add_assign(&mut self, more: Self) {
        self.usage += more.usage;
        for (sum, more) in [
            (&mut self.tokens_cached, more.tokens_cached),
            (&mut self.tokens_cache_written, more.tokens_cache_written),
            (&mut self.tokens_reasoning, more.tokens_reasoning),
            (&mut self.calls, more.calls),
            (&mut self.unpriced_calls, more.unpriced_calls),
            (&mut self.estimated_calls, more.estimated_calls),
            (&mut self.interrupted_calls, more.interrupted_calls),
            (&mut self.repeated_attempts, more.repeated_attempts),
            (&mut self.cache_hits, more.cache_hits),
            (&mut self.saved_microusd, more.saved_microusd),
        ] {
            *sum = sum.saturating_add(more);
        }
    }
}
