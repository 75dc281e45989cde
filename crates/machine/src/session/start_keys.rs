//! The idempotency keys of starts, where their session is not. Since feature level 5.
//!
//! A key is stored with its session, in the shard that its lock decides. Two starts with one key can have different
//! locks, so a start that goes elsewhere first claims the key in the shard that the key alone decides.

use alloc::{boxed::Box, string::String};

use ids::{Digest, SessionId, Timestamp};

use crate::{
    Feature, IdempotencyRow, Key, Outcome, Row, SessionRow, Tables,
    apply::{Result, check_len},
    limits,
};

/// `ClaimKey`. No request has the fingerprint of a claim, so a start in this shard is refused.
pub(crate) fn claim(
    tables: &mut impl Tables,
    now: Timestamp,
    (tenant, key): (&str, &str),
    session: SessionId,
) -> Result {
    check_len("tenant", tenant.len(), limits::NAME_BYTES_MAX)?;
    check_len("idempotency key", key.len(), limits::NAME_BYTES_MAX)?;
    let claimed = Key::Idempotency(tenant.into(), String::new(), key.into());
    if let Some(Row::Idempotency(first)) = tables.get(&claimed) {
        return Ok(Outcome::Started { session: first.session, created: false });
    }
    let row = IdempotencyRow { session, fingerprint: Digest::default() };
    tables.put(claimed, Row::Idempotency(Box::new(row)));
    let at = now.plus_millis(limits::START_KEY_KEPT_MS);
    tables.put(Key::IdempotencyTimer(at, Box::new([tenant, "", key].map(String::from))), Row::Present);
    Ok(Outcome::Started { session, created: true })
}

/// Removes the key of a session that is being removed, or leaves that to a timer if the session has ended recently.
pub(crate) fn release(tables: &mut impl Tables, now: Timestamp, row: &SessionRow) {
    let Some(idempotency) = &row.idempotency else { return };
    let (tenant, scope, key) = (row.tenant.clone(), idempotency.lock_key.clone(), idempotency.key.clone());
    let until = row.ended_at.unwrap_or(now).plus_millis(limits::START_KEY_KEPT_MS);
    if until > now && tables.shard().has(Feature::LastingStartKeys) {
        tables.put(Key::IdempotencyTimer(until, Box::new([tenant, scope, key])), Row::Present);
    } else {
        tables.delete(&Key::Idempotency(tenant, scope, key));
    }
}

/// Removes keys whose time is over. Returns whether more may be due.
pub(crate) fn fire_timers(tables: &mut impl Tables, now: Timestamp) -> bool {
    let first = |at| Key::IdempotencyTimer(at, Box::default());
    let to = first(Timestamp(now.0.saturating_add(1)));
    let due = tables.scan(&first(Timestamp(0)), &to, limits::TIMERS_PER_COMMAND);
    let is_full = due.len() == limits::TIMERS_PER_COMMAND;
    for (timer, _) in due {
        tables.delete(&timer);
        if let Key::IdempotencyTimer(_, names) = timer {
            let [tenant, scope, key] = *names;
            tables.delete(&Key::Idempotency(tenant, scope, key));
        }
    }
    is_full
}
