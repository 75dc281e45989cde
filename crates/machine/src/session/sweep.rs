//! Removes the rows of an ended session, a bounded number at a time: after its retention, or when a client deletes it.

use alloc::{sync::Arc, vec::Vec};

use ids::{SessionId, Timestamp};

use crate::{
    Effect, Key, Outcome, Refusal, Row, Tables, TimerKind, apply::Result, limits, session::admission::unlock,
};

/// `Delete`: ends the retention of a session.
pub(crate) fn delete<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    effects: &mut Vec<Effect>,
) -> Result {
    let row = tables.session(id).ok_or(Refusal::UnknownSession(id))?;
    let ended_at = row.ended_at.filter(|_| row.status.is_ended()).ok_or(Refusal::NotEnded(id))?;
    let definition = tables.definition(row.definition).ok_or(Refusal::UnknownDefinition(row.definition))?;
    let timer = Key::Timer(ended_at.plus_millis(definition.retention_ms), id, TimerKind::Retention);
    if tables.get(&timer).is_none() {
        // Removal has begun, with a timer of its own. If it ended here, that timer would outlive the session.
        return Ok(Outcome::Done);
    }
    tables.delete(&timer);
    if sweep(tables, now, id, effects) {
        effects.push(Effect::Timer { at: now });
    }
    Ok(Outcome::Done)
}

/// Removes rows of a session. If some remain, a timer is due at once, and the result is true.
pub(crate) fn sweep<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    effects: &mut Vec<Effect>,
) -> bool {
    let Some(row) = tables.session(id).filter(|row| row.status.is_ended()) else { return false };
    unlock(tables, now, (id, &row), effects);
    if tables.delete_details(id, limits::SWEEP_ROWS_PER_COMMAND) == limits::SWEEP_ROWS_PER_COMMAND {
        // The session's own row goes last, because the next sweep needs it.
        tables.put(Key::Timer(now, id, TimerKind::Retention), Row::Present);
        return true;
    }
    let row = Arc::unwrap_or_clone(row);
    if let Some(idempotency) = row.idempotency.map(Arc::unwrap_or_clone) {
        tables.delete(&Key::Idempotency(row.tenant.clone(), idempotency.lock_key, idempotency.key));
    }
    tables.delete(&Key::ByTenant(row.tenant, u64::MAX - row.created_at.0, id));
    tables.delete(&Key::Session(id));
    false
}
