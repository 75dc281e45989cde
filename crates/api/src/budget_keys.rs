//! What budget keys, such as customers, have spent on models within their periods.

use ids::Timestamp;
use machine::{KeyLimits, KeySpendRow, limits::NAME_BYTES_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Text,
    budgets::Spend,
    endpoint::{Describe, Done, Endpoint},
    error::{ApiError, Result},
    operations::Operation,
    sessions::default_limit,
};

/// Maximum number of keys per page.
pub const PAGE_MAX: usize = 500;

/// Lists the tenant's keys.
pub const LIST: Endpoint<KeysQuery, (), BudgetKeyPage> = Endpoint::new(Operation::ListBudgetKeys, |doc| {
    doc.summary("List what budget keys have spent in their periods; a router adds up all regions");
});

/// Resets a key.
pub const RESET: Endpoint<KeyQuery, (), Done> = Endpoint::new(Operation::ResetBudgetKey, |doc| {
    doc.summary("Remove what a budget key has spent and what was added to its limits, in all regions");
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &RESET];

/// Checks the length of a key. `field` has it.
///
/// # Errors
///
/// It is empty or too long.
pub fn check_key(field: &str, key: &str) -> Result<()> {
    if (1..=NAME_BYTES_MAX).contains(&key.len()) {
        return Ok(());
    }
    Err(ApiError::invalid(format!("{field}: expected 1 to {NAME_BYTES_MAX} bytes; found {}", key.len())))
}

/// Selects a page of keys, or one key.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeysQuery {
    /// List only this key, even if it has spent nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = NAME_BYTES_MAX))]
    pub key: Option<String>,
    /// The page size; values outside 1 to 500 are clamped.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Names a key.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyQuery {
    /// The key.
    #[schemars(length(min = 1, max = NAME_BYTES_MAX))]
    pub key: String,
}

/// A page of the keys of which something still counts.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BudgetKeyPage {
    /// Sorted by key.
    pub keys: Vec<KeyBalance>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// What a key has spent. Each session brings its own limits: these are those of the last one that spent under any.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct KeyBalance {
    /// The key.
    pub key: String,
    /// What it has spent in its period.
    pub spent: Spend,
    /// What people have added to its limits in that period, by resuming its sessions.
    pub raised: Spend,
    /// Its limit of cost in millionths of a US dollar, without `raised`; null for none.
    pub cost_microusd: Option<u64>,
    /// Its limit of tokens, without `raised`; null for none.
    pub tokens: Option<u64>,
    /// For how long a call counts, in milliseconds; null for the calendar month.
    pub period_ms: Option<u64>,
    /// When it last spent under a limit; null if it has not.
    pub limited_at: Option<Text<Timestamp>>,
    /// Whether a limit is reached.
    pub exceeded: bool,
}

impl KeyBalance {
    /// The balance in one shard.
    #[must_use]
    pub fn new(key: String, row: &KeySpendRow, now: Timestamp) -> Self {
        let (spend, KeyLimits { cost_microusd, tokens, period_ms }) = (row.spend(now), row.limits);
        let [cost_microusd, tokens, period_ms] =
            [cost_microusd, tokens, period_ms].map(|number| Some(number).filter(|number| *number > 0));
        let limited_at = row.limits.are_set().then_some(Text(row.limited_at));
        let (spent, raised) = (spend.spent.into(), spend.raised.into());
        Self { key, spent, raised, cost_microusd, tokens, period_ms, limited_at, exceeded: false }.judged()
    }

    /// The sum of the balances of a key in two shards or regions.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let sum = |one: Spend, other: Spend| Spend {
            cost_microusd: one.cost_microusd.saturating_add(other.cost_microusd),
            tokens: one.tokens.saturating_add(other.tokens),
        };
        let (spent, raised) = (sum(self.spent, other.spent), sum(self.raised, other.raised));
        let time = |of: &Self| of.limited_at.as_ref().map(|at| at.0);
        let later = if time(&other) > time(&self) { other } else { self };
        Self { spent, raised, ..later }.judged()
    }

    fn judged(self) -> Self {
        let is_reached = |limit: Option<u64>, raised: u64, spent: u64| {
            limit.is_some_and(|limit| spent >= limit.saturating_add(raised))
        };
        let exceeded = is_reached(self.cost_microusd, self.raised.cost_microusd, self.spent.cost_microusd)
            || is_reached(self.tokens, self.raised.tokens, self.spent.tokens);
        Self { exceeded, ..self }
    }
}

/// Adds up the neighbours that have the same key, until there are `limit` keys. Also returns whether more follow.
pub fn add_up(sorted: impl IntoIterator<Item = KeyBalance>, limit: usize) -> (Vec<KeyBalance>, bool) {
    let mut sums: Vec<KeyBalance> = Vec::new();
    for balance in sorted {
        match sums.pop_if(|last| last.key == balance.key) {
            Some(last) => sums.push(last.plus(balance)),
            None if sums.len() == limit => return (sums, true),
            None => sums.push(balance),
        }
    }
    (sums, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_added_up_under_its_latest_limits() {
        let balance = |key: &str, spent, (at, limit)| KeyBalance {
            key: key.to_owned(),
            spent: Spend { tokens: spent, cost_microusd: 0 },
            tokens: Some(limit),
            limited_at: Some(Text(Timestamp(at))),
            ..KeyBalance::default()
        };
        let all = [balance("a", 6, (2, 10)), balance("a", 4, (1, 99)), balance("b", 1, (1, 9))];
        let shown = |limit| {
            let (sums, has_more) = add_up(all.clone(), limit);
            (sums.iter().map(|of| (of.spent.tokens, of.exceeded)).collect::<Vec<_>>(), has_more)
        };
        assert_eq!(shown(1), (vec![(10, true)], true));
        assert_eq!(shown(2), (vec![(10, true), (1, false)], false));
    }
}
