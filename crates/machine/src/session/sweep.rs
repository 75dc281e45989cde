//! Removes the rows of an ended session, a bounded number at a time: after its retention, or when a client deletes it.

use alloc::vec::Vec;

use ids::{SessionId, Timestamp};

use crate::{
    Effect, Key, Row, SessionUsage, Tables, TimerKind,
    chunk::holding::remove_details,
    limits,
    session::{admission::unlock, start_keys, tree::keep_for_parent},
    staging::{remove_import, staged_keys},
    tally,
};

/// Removes rows of a session. If some remain, a timer is due at once, and the result is true.
pub(crate) fn sweep<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    effects: &mut Vec<Effect>,
) -> bool {
    let Some(row) = tables.session(id).filter(|row| row.status.is_ended()) else {
        return sweep_import(tables, now, id, effects);
    };
    if keep_for_parent(tables, now, (id, &row), effects) {
        return false;
    }
    unlock(tables, now, (id, &row), effects);
    let limit = limits::SWEEP_ROWS_PER_COMMAND;
    if remove_details(tables, now, (id, &row.usage), limit, effects) == limit {
        // The session's own row goes last, because the next sweep needs it.
        tables.put(Key::Timer(now, id, TimerKind::Retention), Row::Present);
        return true;
    }
    start_keys::release(tables, now, &row);
    tables.delete(&Key::ByTenant(row.tenant.clone(), u64::MAX - row.created_at.0, id));
    tally::delete(tables, &Key::Session(id));
    false
}

/// The same for an import in stages that has been abandoned.
fn sweep_import<T: Tables>(tables: &mut T, now: Timestamp, id: SessionId, effects: &mut Vec<Effect>) -> bool {
    let Some(Row::Import(mut row)) = tables.get(&Key::Import(id)) else { return false };
    let (usage, limit) =
        (SessionUsage { chunks: row.chunks, ..SessionUsage::default() }, limits::SWEEP_ROWS_PER_COMMAND);
    let staged = tables.delete_ranges(&[staged_keys(id)], limit);
    if staged == limit || remove_details(tables, now, (id, &usage), limit, effects) == limit {
        row.expires_at = None;
        tables.put(Key::Import(id), Row::Import(row));
        tables.put(Key::Timer(now, id, TimerKind::Retention), Row::Present);
        return true;
    }
    remove_import(tables, id);
    false
}
