//! Budgets by key, such as a customer: what all sessions with a key may spend on models within a period. Since feature
//! level 5.
//!
//! A session carries its limits. Its shard counts its calls in a row of the key, and the leader compares the limits
//! with the sum of all shards. So a key needs no setup, and has no row once its spend has expired.
//!
//! - **Invariant:** each [`Key::KeySpend`] has exactly one [`Key::KeySpendTimer`].

use alloc::{boxed::Box, format, string::String, vec::Vec};
use core::ops::Range;

use ids::{SessionId, Timestamp};

use crate::{
    Failure, FailureClass, Key, Month, OnExceeded, PauseReason, Read, Report, Row, SessionLimits, SessionRow,
    Tables, TenantBudget, Usage, limits,
};

/// Number of slices of a rolling period. A call counts for at most one slice longer than the period.
const SLICES_PER_PERIOD: u64 = 32;
/// Maximum number of slices in a row. Only sessions with different periods come to need more.
const SLICES_MAX: usize = 64;

/// What a key may spend. 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyLimits {
    /// Cost in millionths of a US dollar.
    pub cost_microusd: u64,
    /// Tokens sent and received.
    pub tokens: u64,
    /// For how long a call counts, in milliseconds; 0 for the rest of its calendar month in UTC.
    pub period_ms: u64,
}

impl KeyLimits {
    /// The shortest and the longest period, in milliseconds: a second, and 3,660 days.
    pub const PERIODS_MS: core::ops::RangeInclusive<u64> = 1_000..=3_660 * 86_400_000;

    /// Whether they limit anything. Otherwise the key's calls are only counted.
    #[must_use]
    pub const fn are_set(&self) -> bool {
        self.cost_microusd > 0 || self.tokens > 0
    }

    /// The lower of each pair of limits, with this period.
    #[must_use]
    pub fn tightened(self, cost_microusd: u64, tokens: u64) -> Self {
        let lower =
            |one: u64, other: u64| if one == 0 || other == 0 { one.max(other) } else { one.min(other) };
        Self {
            cost_microusd: lower(self.cost_microusd, cost_microusd),
            tokens: lower(self.tokens, tokens),
            ..self
        }
    }

    /// The limits after people have added to them. Where there is no limit, there remains none.
    #[must_use]
    pub fn raised(self, by: Usage) -> Self {
        let add = |limit: u64, more: u64| if limit == 0 { 0 } else { limit.saturating_add(more) };
        Self {
            cost_microusd: add(self.cost_microusd, by.cost_microusd),
            tokens: add(self.tokens, by.tokens_in),
            ..self
        }
    }

    /// When what is spent now no longer counts.
    fn expiry(&self, now: Timestamp) -> Timestamp {
        if self.period_ms == 0 {
            return Month::containing(now).end();
        }
        let slice = self.period_ms.saturating_mul(1_000) / SLICES_PER_PERIOD;
        Timestamp(now.plus_millis(self.period_ms).0.div_ceil(slice).saturating_mul(slice))
    }
}

/// A key that the calls of a session count for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyBudget {
    /// The key.
    pub key: String,
    /// What the key may have spent for the session to go on.
    pub limits: KeyLimits,
    /// What happens to the session otherwise.
    pub on_exceeded: OnExceeded,
}

impl KeyBudget {
    /// Its limits with what people have added, in the form that is compared with a spend.
    #[must_use]
    pub fn ceiling(&self, raised: Usage) -> TenantBudget {
        let KeyLimits { cost_microusd, tokens, .. } = self.limits.raised(raised);
        TenantBudget { cost_microusd, tokens, on_exceeded: self.on_exceeded }
    }

    /// The failure of a session that stops at this budget.
    #[must_use]
    pub fn failure(&self, reason: &PauseReason) -> Failure {
        let (key, limit, unit, spent) = (&self.key, reason.limit, reason.unit(), reason.spent);
        let message = format!(
            "the limit of {limit} {unit} of the budget key {key:?} is reached, with {spent} spent in its period: \
             retry the session later, or resume it with a raise"
        );
        Failure::new(FailureClass::Limit, &format!("limit_{}", reason.code), message)
    }

    /// The topmost session of a tree that has this budget, beginning with `id`, and whether it is paused. That one
    /// pauses, so that the inbox lists the tree once and no parent's time runs out.
    pub fn holder(&self, tables: &impl Read, id: SessionId) -> Option<(SessionId, bool)> {
        let own = tables.session(id)?;
        let superiors = own.superiors(tables).into_iter();
        let topmost = superiors.take_while(|(_, row)| row.admission.budgets.contains(self)).last();
        let (id, row) = topmost.unwrap_or((id, own));
        Some((id, row.paused().is_some()))
    }
}

/// The budgets of a child: those of its parent, and that of its own workflow. No key comes twice.
pub(crate) fn inherited(parent: &[KeyBudget], own: Option<&KeyBudget>) -> Vec<KeyBudget> {
    let mut budgets = parent.to_vec();
    let Some(own) = own else { return budgets };
    match budgets.iter_mut().find(|budget| budget.key == own.key) {
        Some(same) => same.limits = same.limits.tightened(own.limits.cost_microusd, own.limits.tokens),
        None => budgets.push(own.clone()),
    }
    budgets
}

/// What stops counting at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpendSlice {
    /// That time.
    pub until: Timestamp,
    /// What calls have used.
    pub spent: Usage,
    /// What people have added to the limits, with all tokens as `tokens_in`.
    pub raised: Usage,
}

/// What a key has spent in one shard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeySpendRow {
    /// In the order of their times.
    pub slices: Vec<SpendSlice>,
    /// The limits of the last session that had any, for lists.
    pub limits: KeyLimits,
    /// When that session spent; 0 if none had limits.
    pub limited_at: Timestamp,
    /// The time of its timer. Calls do not move that: it is set anew when it fires.
    pub review_at: Timestamp,
}

/// What a key has spent in several shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeySpend {
    /// What calls have used.
    pub spent: Usage,
    /// As in [`SpendSlice`].
    pub raised: Usage,
}

impl core::ops::AddAssign for KeySpend {
    fn add_assign(&mut self, more: Self) {
        self.spent += more.spent;
        self.raised += more.raised;
    }
}

impl KeySpendRow {
    /// What still counts at a time.
    #[must_use]
    pub fn spend(&self, now: Timestamp) -> KeySpend {
        let mut sum = KeySpend::default();
        for SpendSlice { spent, raised, .. } in self.slices.iter().filter(|slice| slice.until > now) {
            sum += KeySpend { spent: *spent, raised: *raised };
        }
        sum
    }

    fn add(&mut self, until: Timestamp, more: KeySpend) {
        let index = self.slices.partition_point(|slice| slice.until < until);
        if self.slices.get(index).is_none_or(|slice| slice.until != until) {
            self.slices
                .insert(index, SpendSlice { until, spent: Usage::default(), raised: Usage::default() });
        }
        self.slices[index].spent += more.spent;
        self.slices[index].raised += more.raised;
        if self.slices.len() > SLICES_MAX {
            let first = self.slices.remove(0);
            self.slices[0].spent += first.spent;
            self.slices[0].raised += first.raised;
        }
    }
}

/// The row of a key in one shard.
pub fn read_key_spend(tables: &impl Read, tenant: &str, key: &str) -> Option<KeySpendRow> {
    match tables.get(&Key::KeySpend(tenant.into(), key.into())) {
        Some(Row::KeySpend(row)) => Some(*row),
        _ => None,
    }
}

/// The first `limit` sessions that the budget of a key has paused, beginning with `from`.
pub fn paused_by_keys(tables: &impl Read, from: SessionId, limit: usize) -> Vec<SessionId> {
    let rows = tables.scan(&Key::KeyPause(from), &Key::KeySpend(String::new(), String::new()), limit);
    let session = |(key, _): (Key, Row)| if let Key::KeyPause(id) = key { Some(id) } else { None };
    rows.into_iter().filter_map(session).collect()
}

impl SessionRow {
    /// Whether it is paused at the budget of a key, or has failed at one.
    #[must_use]
    pub fn is_stopped_by_key(&self) -> bool {
        let failure = self.error.as_ref().map(|error| &error.failure);
        self.paused().is_some_and(|paused| paused.reason.is_key_budget())
            || failure.is_some_and(|of| of.class == FailureClass::Limit && of.code.starts_with("limit_key_"))
    }
}

/// Adds what a call of a session has used to each of its keys that lacks it.
pub(crate) fn count(tables: &mut impl Tables, now: Timestamp, session: &SessionRow, report: &Report) {
    let more = KeySpend { spent: report.usage, raised: Usage::default() };
    for budget in session.admission.budgets.iter().filter(|budget| !report.counted_keys.contains(&budget.key))
    {
        add(tables, now, (&session.tenant, budget), more);
    }
}

/// Adds a person's raise to the innermost key of a session that has such a limit. It lasts for a period.
pub(crate) fn raise(tables: &mut impl Tables, now: Timestamp, session: &SessionRow, by: &SessionLimits) {
    let tokens = Usage { tokens_in: by.tokens, ..Usage::default() };
    for raised in [tokens, Usage { cost_microusd: by.cost_microusd, ..Usage::default() }] {
        let mut budgets = session.admission.budgets.iter();
        if let Some(budget) = budgets.rfind(|budget| budget.limits.raised(raised) != budget.limits) {
            add(tables, now, (&session.tenant, budget), KeySpend { spent: Usage::default(), raised });
        }
    }
}

fn add(tables: &mut impl Tables, now: Timestamp, (tenant, budget): (&str, &KeyBudget), more: KeySpend) {
    if more == KeySpend::default() {
        return;
    }
    let until = budget.limits.expiry(now);
    let mut row = read_key_spend(&*tables, tenant, &budget.key).unwrap_or_else(|| {
        tables.put(timer(until, tenant, &budget.key), Row::Present);
        KeySpendRow { limits: budget.limits, review_at: until, ..KeySpendRow::default() }
    });
    row.slices.retain(|slice| slice.until > now);
    row.add(until, more);
    if budget.limits.are_set() {
        (row.limits, row.limited_at) = (budget.limits, now);
    }
    tables.put(Key::KeySpend(tenant.into(), budget.key.clone()), Row::KeySpend(Box::new(row)));
}

fn timer(at: Timestamp, tenant: &str, key: &str) -> Key {
    Key::KeySpendTimer(at, tenant.into(), key.into())
}

/// Removes what a key has spent in this shard.
pub(crate) fn reset(tables: &mut impl Tables, tenant: &str, key: &str) {
    if let Some(row) = read_key_spend(&*tables, tenant, key) {
        tables.delete(&timer(row.review_at, tenant, key));
        tables.delete(&Key::KeySpend(tenant.into(), key.into()));
    }
}

/// The rows of a tenant's keys.
pub(crate) fn keys_of(tenant: &str) -> Range<Key> {
    Key::KeySpend(tenant.into(), String::new())..Key::KeySpend(format!("{tenant}\0"), String::new())
}

/// Removes some of the keys of a tenant.
pub(crate) fn remove_some(tables: &mut impl Tables, tenant: &str) {
    let keys = keys_of(tenant);
    for (key, _) in tables.scan(&keys.start, &keys.end, limits::TIMERS_PER_COMMAND) {
        if let Key::KeySpend(_, key) = key {
            reset(tables, tenant, &key);
        }
    }
}

/// Removes the rows of which nothing counts any more. Returns whether more timers may be due.
pub(crate) fn fire_timers(tables: &mut impl Tables, now: Timestamp) -> bool {
    let [from, to] = [0, now.0.saturating_add(1)].map(|at| timer(Timestamp(at), "", ""));
    let due = tables.scan(&from, &to, limits::TIMERS_PER_COMMAND);
    let is_full = due.len() == limits::TIMERS_PER_COMMAND;
    for (fired, _) in due {
        tables.delete(&fired);
        let Key::KeySpendTimer(_, tenant, key) = fired else { continue };
        let mut row = read_key_spend(&*tables, &tenant, &key).unwrap_or_default();
        row.slices.retain(|slice| slice.until > now);
        match row.slices.last() {
            Some(last) => {
                row.review_at = last.until;
                tables.put(timer(row.review_at, &tenant, &key), Row::Present);
                tables.put(Key::KeySpend(tenant, key), Row::KeySpend(Box::new(row)));
            }
            None => tables.delete(&Key::KeySpend(tenant, key)),
        }
    }
    is_full
}
