//! The row of each call of a model, for comparison with a vendor's bill.

use alloc::{format, string::String, vec::Vec};
use core::{fmt, ops::Range, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ids::{SessionId, StepId, Timestamp};

use super::{Series, Span};
use crate::{Charge, Key, Month, Read, Row};

/// Number of full months whose calls are kept.
const MONTHS_KEPT: u64 = 2;

/// A call of a model.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BilledCall {
    /// When it was recorded.
    pub at: Timestamp,
    /// Its session, unless it was made outside one.
    pub session: Option<SessionId>,
    /// Its step in that session.
    pub step: Option<StepId>,
    /// What it is counted under.
    pub series: Series,
    /// Latency in milliseconds.
    pub latency_ms: u64,
    /// The code of its failure.
    pub failure: Option<String>,
    /// What it used and cost.
    pub charge: Charge,
}

/// The position of a call among those of all shards, which are ordered by tenant and then by time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct CallCursor {
    /// The tenant.
    pub tenant: String,
    /// When the call was recorded.
    pub at: Timestamp,
    /// The unique part of its session's id, or the id of the request that brought it.
    pub origin: u128,
    /// Orders the calls of that origin.
    pub number: u64,
}

impl CallCursor {
    /// The position before all calls of a tenant at a time.
    pub(super) fn first(tenant: &str, at: Timestamp) -> Self {
        Self { tenant: tenant.into(), at, origin: 0, number: 0 }
    }

    /// The position of the call with this key.
    pub(super) fn from_key(key: Key) -> Option<Self> {
        let Key::BilledCall(_, tenant, at, origin, number) = key else { return None };
        Some(Self { tenant, at, origin, number })
    }

    /// The key of the call at this position.
    pub(super) fn into_key(self) -> Key {
        let month = Month::containing(self.at);
        self.into_bound(month)
    }

    /// The key that separates the earlier calls of a month from the others.
    fn into_bound(self, month: Month) -> Key {
        Key::BilledCall(month, self.tenant, self.at, self.origin, self.number)
    }
}

impl fmt::Display for CallCursor {
    /// Text that needs no escaping in a URL.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenant = URL_SAFE_NO_PAD.encode(&self.tenant);
        write!(f, "{tenant}.{:x}.{:x}.{:x}", self.at.0, self.origin, self.number)
    }
}

impl FromStr for CallCursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let parse = || {
            let [tenant, at, origin, number] = text.split('.').collect::<Vec<_>>()[..] else { return None };
            Some(Self {
                tenant: String::from_utf8(URL_SAFE_NO_PAD.decode(tenant).ok()?).ok()?,
                at: Timestamp(u64::from_str_radix(at, 16).ok()?),
                origin: u128::from_str_radix(origin, 16).ok()?,
                number: u64::from_str_radix(number, 16).ok()?,
            })
        };
        parse().ok_or(InvalidCursor)
    }
}

/// A text is no [`CallCursor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidCursor;

impl fmt::Display for InvalidCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not a cursor of calls: pass the one that the previous page ended with")
    }
}

impl core::error::Error for InvalidCursor {}

/// The time from which calls are kept.
#[must_use]
pub fn oldest_call(now: Timestamp) -> Timestamp {
    Span::Month.begin(Span::Month.slot(now).saturating_sub(MONTHS_KEPT))
}

/// The first `limit` calls of a period that follow `after`, in the order of their cursors.
pub fn read_calls(
    tables: &impl Read,
    period: Range<Timestamp>,
    tenant: Option<&str>,
    after: Option<&CallCursor>,
    limit: usize,
) -> Vec<(CallCursor, BilledCall)> {
    let next = after.map(|after| CallCursor { number: after.number.saturating_add(1), ..after.clone() });
    let from = CallCursor::first(tenant.unwrap_or_default(), period.start).max(next.unwrap_or_default());
    let [mut month, last] = [period.start, period.end].map(Month::containing);
    let (end, mut calls) = (CallCursor::default().into_bound(Month(last.0 + 1)), Vec::new());
    while let Some((Key::BilledCall(found, ..), _)) =
        tables.scan(&from.clone().into_bound(month), &end, 1).pop()
    {
        calls.extend(read_month(tables, found, &period, tenant, &from, limit));
        month = Month(found.0 + 1);
    }
    calls.sort_by(|one, other| one.0.cmp(&other.0));
    calls.truncate(limit);
    calls
}

/// The first `limit` calls of a month and a period, beginning with the position `from`.
fn read_month(
    tables: &impl Read,
    month: Month,
    period: &Range<Timestamp>,
    tenant: Option<&str>,
    from: &CallCursor,
    limit: usize,
) -> Vec<(CallCursor, BilledCall)> {
    let bound = |tenant: &str, at| CallCursor::first(tenant, at).into_bound(month);
    let end = tenant.map_or_else(
        || CallCursor::default().into_bound(Month(month.0 + 1)),
        |tenant| bound(tenant, period.end),
    );
    let (mut from, mut calls) = (from.clone().into_bound(month), Vec::new());
    while calls.len() < limit
        && let Some((Key::BilledCall(_, tenant, ..), _)) = tables.scan(&from, &end, 1).pop()
    {
        let first = from.max(bound(&tenant, period.start));
        for (key, row) in tables.scan(&first, &bound(&tenant, period.end), limit - calls.len()) {
            if let (Some(cursor), Row::BilledCall(call)) = (CallCursor::from_key(key), row) {
                calls.push((cursor, *call));
            }
        }
        from = bound(&format!("{tenant}\0"), Timestamp(0));
    }
    calls
}
