//! Merges the budgets and the tenants of regions whose limits count together.
//!
//! Each region shows its own use with what it has heard of the others. The sum of their own is the most recent, but
//! lacks regions that are away or were removed. So the use of the world is the largest of all these.

use std::collections::BTreeMap;

use api::{
    budget_keys::{BudgetKeyPage, KeyBalance, add_up},
    budgets::{BudgetList, Spend, TenantBalance},
    tenants::{QuotaUse, TenantList, TenantState},
};
use serde_json::{Value, json};

pub(super) fn budgets(lists: Vec<(&str, Value)>) -> Option<Value> {
    let mut tenants: BTreeMap<String, Vec<TenantBalance>> = BTreeMap::new();
    for (region, list) in lists {
        for balance in serde_json::from_value::<BudgetList>(list).ok()?.budgets {
            let of_region = TenantBalance { region: Some(region.to_owned()), ..balance };
            tenants.entry(of_region.tenant.clone()).or_default().push(of_region);
        }
    }
    let merged = tenants.into_values().flat_map(|all| total_balance(&all).map_or(all, |total| vec![total]));
    Some(json!({"budgets": merged.collect::<Vec<_>>()}))
}

/// Each region lists only what a key has spent there.
pub(super) fn budget_keys(pages: Vec<(&str, Value)>, limit: usize) -> Option<Value> {
    let page = |(_, page): (&str, Value)| serde_json::from_value::<BudgetKeyPage>(page).ok();
    let pages: Vec<BudgetKeyPage> = pages.into_iter().map(page).collect::<Option<_>>()?;
    // A region that has more has filled its page, so the first `limit` keys of all are complete.
    let is_continued = pages.iter().any(|page| page.next_cursor.is_some());
    let mut all: Vec<KeyBalance> = pages.into_iter().flat_map(|page| page.keys).collect();
    all.sort_by(|one, other| one.key.cmp(&other.key));
    let (keys, has_more) = add_up(all, limit);
    let next_cursor = keys.last().filter(|_| has_more || is_continued).map(|last| last.key.clone());
    Some(json!({"keys": keys, "next_cursor": next_cursor}))
}

pub(super) fn tenants(lists: Vec<(&str, Value)>) -> Option<Value> {
    let mut tenants: BTreeMap<String, Vec<TenantState>> = BTreeMap::new();
    for (region, list) in lists {
        for state in serde_json::from_value::<TenantList>(list).ok()?.tenants {
            let of_region = TenantState { region: Some(region.to_owned()), ..state };
            tenants.entry(of_region.tenant.clone()).or_default().push(of_region);
        }
    }
    let merged = tenants.into_values().flat_map(|all| total_state(&all).map_or(all, |total| vec![total]));
    Some(json!({"tenants": merged.collect::<Vec<_>>()}))
}

/// The use of the world, from the use that each region shows and the part of that which is not its own.
pub(super) fn total(uses: impl Iterator<Item = (u64, u64)>) -> u64 {
    let (sum, max) = uses.fold((0u64, 0), |(sum, max), (shown, elsewhere)| {
        (sum.saturating_add(shown.saturating_sub(elsewhere)), shown.max(max))
    });
    sum.max(max)
}

/// `None` if a region counts for itself, or is in another month.
fn total_balance(all: &[TenantBalance]) -> Option<TenantBalance> {
    let first = all.first()?;
    let spends =
        all.iter().map(|of| Some((of.spent, of.spent_elsewhere.filter(|_| of.month == first.month)?)));
    let spends: Vec<(Spend, Spend)> = spends.collect::<Option<_>>()?;
    let before: Vec<_> = all.iter().map(|of| (of.spent_last_month, Spend::default())).collect();
    let [spent, spent_last_month] = [spends, before].map(|spends| Spend {
        cost_microusd: total(spends.iter().map(|(shown, other)| (shown.cost_microusd, other.cost_microusd))),
        tokens: total(spends.iter().map(|(shown, other)| (shown.tokens, other.tokens))),
    });
    let limits = [(spent.cost_microusd, first.cost_microusd), (spent.tokens, first.tokens)];
    let exceeded = limits.into_iter().any(|(spent, limit)| limit.is_some_and(|limit| spent >= limit));
    Some(TenantBalance {
        spent,
        spent_elsewhere: None,
        spent_last_month,
        exceeded,
        region: None,
        ..first.clone()
    })
}

/// `None` if a region counts for itself, or has another status, as at the end of a deletion.
fn total_state(all: &[TenantState]) -> Option<TenantState> {
    let first = all.first().filter(|first| all.iter().all(|of| of.status == first.status))?;
    let quota = |shown: &QuotaUse| {
        let uses = all.iter().map(|of| of.quotas.iter().find(|of| of.quota == shown.quota));
        let uses: Vec<&QuotaUse> = uses.collect::<Option<_>>()?;
        let elsewhere: Vec<u64> = uses.iter().map(|of| of.used_elsewhere).collect::<Option<_>>()?;
        let used: Option<Vec<u64>> = uses.iter().map(|of| of.used).collect();
        Some(QuotaUse {
            used: used.map(|used| total(used.into_iter().zip(elsewhere))),
            used_elsewhere: None,
            resets_at: uses.iter().filter_map(|of| of.resets_at.clone()).max(),
            ..shown.clone()
        })
    };
    let quotas = first.quotas.iter().map(quota).collect::<Option<_>>()?;
    let mut remaining: Vec<String> = all.iter().flat_map(|of| of.remaining.clone()).collect();
    remaining.sort_unstable();
    remaining.dedup();
    Some(TenantState { quotas, remaining, region: None, ..first.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(tokens: u64, elsewhere: Option<u64>) -> Value {
        let spend = |tokens| json!({"cost_microusd": 0, "tokens": tokens});
        json!({"budgets": [{
            "tenant": "t", "month": "2027-01", "spent": spend(tokens), "spent_elsewhere": elsewhere.map(spend),
            "spent_last_month": spend(5), "tokens": 100, "exceeded": false,
        }]})
    }

    #[test]
    fn regions_are_added_up_if_their_limits_count_together() {
        let shown = |eu, us| {
            let merged = budgets(vec![("eu", eu), ("us", us)]).unwrap();
            let show = |of: &Value| {
                json!([of["region"], of["spent"]["tokens"], of["spent_last_month"]["tokens"], of["exceeded"]])
            };
            merged["budgets"].as_array().unwrap().iter().map(show).collect::<Value>()
        };
        assert_eq!(shown(list(90, Some(30)), list(90, Some(50))), json!([[null, 100, 10, true]]));
        assert_eq!(
            shown(list(90, Some(80)), list(90, Some(70))),
            json!([[null, 90, 10, false]]),
            "a third is away"
        );
        assert_eq!(
            shown(list(60, None), list(70, Some(0))),
            json!([["eu", 60, 5, false], ["us", 70, 5, false]])
        );
    }
}
