//! Budgets by key.

use ids::Timestamp;
use machine::{KeyBudget, KeyLimits, KeySpendRow, OnExceeded, SpendSlice, Usage, limits};
use proto::{
    envelope::Error,
    storage::{self, key_spend_row::Slice},
};

use super::common::{to_usage, usage};

fn encode_limits(KeyLimits { cost_microusd, tokens, period_ms }: KeyLimits) -> storage::KeyLimits {
    storage::KeyLimits { cost_microusd, tokens, period_ms }
}

fn decode_limits(limits: Option<storage::KeyLimits>) -> KeyLimits {
    let storage::KeyLimits { cost_microusd, tokens, period_ms } = limits.unwrap_or_default();
    KeyLimits { cost_microusd, tokens, period_ms }
}

pub(super) fn encode(budget: &KeyBudget) -> storage::KeyBudget {
    storage::KeyBudget {
        key: budget.key.clone(),
        limits: Some(encode_limits(budget.limits)),
        pauses: budget.on_exceeded == OnExceeded::Pause,
    }
}

pub(super) fn decode(budget: storage::KeyBudget) -> KeyBudget {
    let on_exceeded = if budget.pauses { OnExceeded::Pause } else { OnExceeded::Stop };
    KeyBudget { key: budget.key, limits: decode_limits(budget.limits), on_exceeded }
}

/// The budgets of a history, which a client may have written.
pub(super) fn decode_imported(budgets: Vec<storage::KeyBudget>) -> Result<Vec<KeyBudget>, Error> {
    let budgets: Vec<KeyBudget> = budgets.into_iter().map(decode).collect();
    let is_valid = |(index, budget): (usize, &KeyBudget)| {
        (1..=limits::NAME_BYTES_MAX).contains(&budget.key.len())
            && budgets[..index].iter().all(|earlier| earlier.key != budget.key)
    };
    if budgets.len() > 2 * limits::CHILD_DEPTH_MAX || !budgets.iter().enumerate().all(is_valid) {
        return Err(Error::Body("the budget keys are too many, too long, empty or repeated".to_owned()));
    }
    Ok(budgets)
}

pub(super) fn encode_row(row: &KeySpendRow) -> storage::KeySpendRow {
    let some = |amount: Usage| (amount != Usage::default()).then(|| usage(amount));
    let slice = |of: &SpendSlice| Slice { until: of.until.0, spent: some(of.spent), raised: some(of.raised) };
    storage::KeySpendRow {
        slices: row.slices.iter().map(slice).collect(),
        limits: Some(encode_limits(row.limits)),
        limited_at: row.limited_at.0,
        review_at: row.review_at.0,
    }
}

pub(super) fn decode_row(row: storage::KeySpendRow) -> KeySpendRow {
    let slice = |Slice { until, spent, raised }| SpendSlice {
        until: Timestamp(until),
        spent: to_usage(spent),
        raised: to_usage(raised),
    };
    KeySpendRow {
        slices: row.slices.into_iter().map(slice).collect(),
        limits: decode_limits(row.limits),
        limited_at: Timestamp(row.limited_at),
        review_at: Timestamp(row.review_at),
    }
}
