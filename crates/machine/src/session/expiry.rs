//! What becomes of an ended session when its retention is over: it is removed, or first waits for the archive.
//!
//! An ended session has one [`Expiry`] until its removal begins. While it waits for the archive nothing changes its
//! events, so every leader writes the same history, however often.

use alloc::{boxed::Box, vec::Vec};

use ids::{ScopeId, Seq, SessionId, Timestamp};

use crate::{
    Effect, Key, Outcome, Read, Refusal, Row, SessionRow, ShardRow, Tables, TimerKind,
    apply::{Result, check_len},
    limits,
    session::{
        admission::unlock,
        sweep::sweep,
        tree::{keep_for_parent, needed_by},
    },
};

/// The row that will cause the removal of an ended session.
pub(crate) enum Expiry {
    /// Its retention is not over.
    Timer(Key),
    /// It waits for the archive.
    Expired(Key),
}

impl Expiry {
    /// `None` if the session has not ended, or if its removal has begun.
    pub(crate) fn find(
        tables: &impl Read,
        id: SessionId,
        row: &SessionRow,
        retention_ms: u64,
    ) -> Option<Self> {
        let ended_at = row.ended_at?;
        // Only an import changes a session after its end, and that may have restarted the retention.
        let is_restarted = row.updated_at != ended_at && tables.shard().has_level_4();
        let starts = core::iter::once(ended_at).chain(is_restarted.then_some(row.updated_at));
        let kept_until = row.tree.as_ref().and_then(|tree| tree.kept_until);
        starts.map(|from| from.plus_millis(retention_ms)).chain(kept_until).find_map(|at| {
            let (timer, expired) = (Key::Timer(at, id, TimerKind::Retention), Key::Expired(at, id));
            match tables.get(&timer) {
                Some(_) => Some(Self::Timer(timer)),
                None => tables.get(&expired).map(|_| Self::Expired(expired)),
            }
        })
    }
}

/// Sessions that wait for the archive, with the end of their retention, earliest first. The list begins after `after`.
pub fn expired_sessions(
    tables: &impl Read,
    after: Option<(Timestamp, SessionId)>,
    limit: usize,
) -> Vec<(Timestamp, SessionId)> {
    let (at, id) = after.map(|(at, id)| (at, id.successor())).unwrap_or_default();
    let rows =
        tables.scan(&Key::Expired(at, id), &Key::Expired(Timestamp(u64::MAX), SessionId::default()), limit);
    let entry = |(key, _): (Key, Row)| if let Key::Expired(at, id) = key { Some((at, id)) } else { None };
    rows.into_iter().filter_map(entry).collect()
}

/// Makes a session wait for the archive, after its timer for `at` has fired. Returns false if the timer only continues
/// a removal.
pub(crate) fn keep_for_archive<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (at, id): (Timestamp, SessionId),
    effects: &mut Vec<Effect>,
) -> bool {
    let Some(row) = tables.session(id).filter(|row| row.status.is_ended()) else { return false };
    if keep_for_parent(tables, now, (id, &row), effects) {
        return true;
    }
    // The row that a removal deletes first. A session that never began has no scope.
    let first = if row.next_scope.0 > 0 { Key::Scope(id, ScopeId(0)) } else { Key::Event(id, Seq(0)) };
    if tables.get(&first).is_none() {
        return false;
    }
    // Others must not wait for its lock while the archive is unreachable.
    unlock(tables, now, (id, &row), effects);
    tables.put(Key::Expired(at, id), Row::Present);
    true
}

/// `Archived`: removes sessions that the archive has. Skips those that no longer wait for it.
pub(crate) fn archived<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    sessions: &[(Timestamp, SessionId)],
    effects: &mut Vec<Effect>,
) -> Result {
    check_len("sessions", sessions.len(), limits::ARCHIVED_PER_COMMAND)?;
    for &(at, id) in sessions {
        let key = Key::Expired(at, id);
        if tables.get(&key).is_some() {
            remove(tables, now, (&key, id), effects);
        }
    }
    Ok(Outcome::Done)
}

/// `SetArchiving`. Archiving ends only when no session waits any more, so the command may have to be repeated.
pub(crate) fn set_archiving<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    archives: bool,
    effects: &mut Vec<Effect>,
) -> Result {
    if !archives {
        let waiting = expired_sessions(&*tables, None, limits::ARCHIVED_PER_COMMAND);
        archived(tables, now, &waiting, effects)?;
        if waiting.len() == limits::ARCHIVED_PER_COMMAND {
            return Ok(Outcome::Done);
        }
    }
    let row = tables.shard();
    tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { archives, ..row })));
    Ok(Outcome::Done)
}

/// `Delete`: ends the retention of a session. The archive does not get it.
pub(crate) fn delete<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    effects: &mut Vec<Effect>,
) -> Result {
    let row = tables.session(id).ok_or(Refusal::UnknownSession(id))?;
    if row.ended_at.is_none() || !row.status.is_ended() {
        return Err(Refusal::NotEnded(id));
    }
    if let Some(parent) = needed_by(&*tables, id, &row) {
        return Err(Refusal::HasParent(parent));
    }
    let definition = tables.definition(row.definition).ok_or(Refusal::UnknownDefinition(row.definition))?;
    // Otherwise removal has begun, with a timer of its own. If it ended here, that timer would outlive the session.
    if let Some(Expiry::Timer(key) | Expiry::Expired(key)) =
        Expiry::find(&*tables, id, &row, definition.retention_ms)
    {
        remove(tables, now, (&key, id), effects);
    }
    Ok(Outcome::Done)
}

/// Deletes the key of a session's [`Expiry`], and begins its removal.
fn remove<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (key, id): (&Key, SessionId),
    effects: &mut Vec<Effect>,
) {
    tables.delete(key);
    if sweep(tables, now, id, effects) {
        effects.push(Effect::Timer { at: now });
    }
}
