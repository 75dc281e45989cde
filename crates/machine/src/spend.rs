//! What each tenant spends on models in a month, and its budget. Since feature level 4.
//!
//! The ledger of every shard counts the reports that it records. Budgets live in shard 0, and the engine compares them
//! with the sum of all shards.
//!
//! - **Invariant:** the spend of a month only grows, until the month after the next one removes it.
//! - **Invariant:** a replay counts nothing, so neither does a fork or an import.

use alloc::{format, string::String, vec::Vec};
use core::fmt;

use ids::{Date, SessionId, Timestamp};

use crate::{
    Effect, Key, OnExceeded, Outcome, PauseReason, Read, Row, SessionLimits, Tables, Usage,
    apply::{Result, check_len},
    limits,
    session::update::Update,
};

/// Number of expired rows that each new row removes.
const EXPIRED_PER_ROW: usize = 16;
/// Number of sessions that one `ResumeTenant` lets go on.
pub const RESUMED_PER_COMMAND: usize = 32;

/// A calendar month in UTC, by the number of months since January 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Month(pub u64);

impl Month {
    /// The month of a point in time.
    #[must_use]
    pub fn containing(time: Timestamp) -> Self {
        let Date { year, month, .. } = Date::of(time);
        Self((year - 1970) * 12 + month - 1)
    }

    /// The month before it.
    #[must_use]
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// When the next month begins.
    #[must_use]
    pub fn end(self) -> Timestamp {
        Self(self.0 + 1).first_day().begin().unwrap_or(Timestamp(u64::MAX))
    }

    fn first_day(self) -> Date {
        Date { year: 1970 + self.0 / 12, month: self.0 % 12 + 1, day: 1 }
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Date { year, month, .. } = self.first_day();
        write!(f, "{year:04}-{month:02}")
    }
}

/// What a tenant may spend in a month.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TenantBudget {
    /// Cost in millionths of a US dollar; 0 for no limit.
    pub cost_microusd: u64,
    /// Tokens sent and received; 0 for no limit.
    pub tokens: u64,
    /// What happens to a session that needs a model at a limit.
    pub on_exceeded: OnExceeded,
}

impl TenantBudget {
    /// The limit that allows no more calls after this spend.
    #[must_use]
    pub fn exceeded_by(&self, spent: Usage) -> Option<PauseReason> {
        let all = [
            (PauseReason::TENANT_COST, self.cost_microusd, spent.cost_microusd),
            (PauseReason::TENANT_TOKENS, self.tokens, spent.tokens_in.saturating_add(spent.tokens_out)),
        ];
        let (code, limit, spent) = all.into_iter().find(|&(_, limit, spent)| limit > 0 && spent >= limit)?;
        Some(PauseReason::new(code, limit, spent))
    }
}

/// The budget of a tenant. Read it from shard 0.
pub fn tenant_budget(tables: &impl Read, tenant: &str) -> Option<TenantBudget> {
    match tables.get(&Key::TenantBudget(tenant.into())) {
        Some(Row::TenantBudget(budget)) => Some(budget),
        _ => None,
    }
}

/// The tenants that have a budget. Read them from shard 0.
pub fn tenants_with_budget(tables: &impl Read) -> Vec<String> {
    let rows = tables.scan(&Key::TenantBudget(String::new()), &first_pause(String::new()), usize::MAX);
    let tenant = |(key, _): (Key, Row)| if let Key::TenantBudget(tenant) = key { Some(tenant) } else { None };
    rows.into_iter().filter_map(tenant).collect()
}

/// What a tenant has spent in one shard.
pub fn tenant_spend(tables: &impl Read, month: Month, tenant: &str) -> Usage {
    match tables.get(&Key::Spend(month, tenant.into())) {
        Some(Row::Spend(spent)) => spent,
        _ => Usage::default(),
    }
}

/// The tenants that have spent something in one shard, in this month or the one before. A name may come twice.
pub fn tenants_with_spend(tables: &impl Read, month: Month) -> Vec<String> {
    let [from, to] = [month.previous(), Month(month.0 + 1)].map(first_spend);
    let tenant = |(key, _): (Key, Row)| if let Key::Spend(_, tenant) = key { Some(tenant) } else { None };
    tables.scan(&from, &to, usize::MAX).into_iter().filter_map(tenant).collect()
}

/// The tenants whose budget has paused sessions of this shard. Reads one row for each.
pub fn paused_tenants(tables: &impl Read) -> Vec<String> {
    let (mut tenants, mut from) = (Vec::new(), String::new());
    while let Some((Key::TenantPause(tenant, ..), _)) =
        tables.scan(&first_pause(from), &first_spend(Month(0)), 1).pop()
    {
        from = format!("{tenant}\0");
        tenants.push(tenant);
    }
    tenants
}

fn first_pause(tenant: String) -> Key {
    Key::TenantPause(tenant, Timestamp(0), SessionId::default())
}

fn first_spend(month: Month) -> Key {
    Key::Spend(month, String::new())
}

/// Adds to what a tenant has spent in the month of a time.
pub(crate) fn add(tables: &mut impl Tables, at: Timestamp, tenant: &str, mut spent: Usage) {
    if spent == Usage::default() || !tables.shard().has_level_4() {
        return;
    }
    let month = Month::containing(at);
    let key = Key::Spend(month, tenant.into());
    if let Some(Row::Spend(before)) = tables.get(&key) {
        spent += before;
    } else {
        let expired = first_spend(Month(0))..first_spend(month.previous());
        tables.delete_ranges(core::slice::from_ref(&expired), EXPIRED_PER_ROW);
    }
    tables.put(key, Row::Spend(spent));
}

/// `LimitTenant`: sets or removes a budget.
pub(crate) fn set_budget(tables: &mut impl Tables, tenant: &str, budget: Option<TenantBudget>) -> Result {
    check_len("tenant", tenant.len(), limits::NAME_BYTES_MAX)?;
    let key = Key::TenantBudget(tenant.into());
    match budget {
        Some(budget) => tables.put(key, Row::TenantBudget(budget)),
        None => tables.delete(&key),
    }
    Ok(Outcome::Done)
}

/// `ResumeTenant`: lets the sessions go on that have waited longest for a tenant's budget.
pub(crate) fn resume<T: Tables>(tables: &mut T, now: Timestamp, tenant: &str, effects: &mut Vec<Effect>) {
    let [from, to] = [tenant.into(), format!("{tenant}\0")].map(first_pause);
    for (key, _) in tables.scan(&from, &to, RESUMED_PER_COMMAND) {
        let Key::TenantPause(_, _, session) = key else { continue };
        let Ok(mut update) = Update::load(tables, now, session, effects) else { continue };
        update.resume_session("budget", SessionLimits::default());
        update.finish();
    }
}
