//! What a session stores: the chunks that it holds, and the bytes that count against its limit.
//!
//! A chunk counts once, up to the last byte that the session refers to. That follows from the manifests alone, so a
//! replay counts it without having the chunks.

use alloc::{collections::BTreeMap, vec::Vec};

use ids::{Digest, SessionId, Timestamp};

use super::{
    lifetime::{add_holder, check_stored, remove_holder},
    manifest::extents,
};
use crate::{
    Effect, Key, Read, Refusal, Row, SessionLimits, SessionUsage, Tables, Value, is_chunked, limits,
    session::update::Update,
};

impl SessionLimits {
    /// How many bytes the session may store.
    #[must_use]
    pub const fn bytes_max(&self) -> u64 {
        if self.bytes == 0 { limits::SESSION_BYTES_DEFAULT } else { self.bytes }
    }
}

/// The bytes of a chunk that a session has been charged for, if it holds the chunk.
fn held_bytes(tables: &impl Read, session: SessionId, digest: Digest) -> Option<u32> {
    match tables.get(&Key::Holding(session, digest)) {
        Some(Row::Holding(bytes)) => Some(bytes),
        _ => None,
    }
}

/// Checks that the values of a history use only chunks that `holder` holds.
///
/// Any other may be another tenant's, so the refusal does not depend on whether the shard has it.
pub(crate) fn check_held<'a>(
    tables: &impl Read,
    holder: Option<SessionId>,
    mut values: impl Iterator<Item = &'a Value>,
) -> Result<(), Refusal> {
    let is_held = |digest| holder.is_some_and(|id| held_bytes(tables, id, digest).is_some());
    values.try_for_each(|value| match extents(value).find(|extent| !is_held(extent.chunk)) {
        Some(extent) => Err(Refusal::MissingChunk(extent.chunk)),
        None => check_stored(tables, value),
    })
}

/// Whether the size of sessions is limited.
///
/// Not in a replay, which may count more than the original did: that has not counted what it stored below feature level
/// 4, and a map that has started over has only its last list.
fn is_limited(tables: &impl Tables) -> bool {
    !tables.is_replay() && tables.shard().has_level_4()
}

/// Checks that a session that stores `used` bytes has room for these values.
pub(crate) fn check_room<'a>(
    tables: &impl Tables,
    (session, limits, used): (SessionId, &SessionLimits, u64),
    values: impl Iterator<Item = &'a Value>,
) -> Result<(), Refusal> {
    let (mut added, mut ends) = (0, BTreeMap::<Digest, u32>::new());
    for value in values {
        if !is_chunked(value) {
            added += value.len() as u64;
        }
        for extent in extents(value) {
            let end = ends.entry(extent.chunk).or_default();
            *end = extent.end().max(*end);
        }
    }
    for (digest, end) in ends {
        added += u64::from(end.saturating_sub(held_bytes(tables, session, digest).unwrap_or(0)));
    }
    // What stores nothing must pass, such as the failure of a step whose output did not fit.
    if added > 0 && used.saturating_add(added) > limits.bytes_max() && is_limited(tables) {
        return Err(session_is_full(limits));
    }
    Ok(())
}

impl<T: Tables> Update<'_, T> {
    /// Checks that the session has room for these values, and for `other_bytes` beside them.
    pub(crate) fn check_room<'v>(
        &self,
        values: impl Iterator<Item = &'v Value>,
        other_bytes: usize,
    ) -> Result<(), Refusal> {
        let (tables, limits) = (&*self.tables, &self.row.limits);
        let used = self.row.usage.bytes + other_bytes as u64;
        if other_bytes > 0 && used > limits.bytes_max() && is_limited(tables) {
            return Err(session_is_full(limits));
        }
        check_room(tables, (self.id, limits, used), values)
    }

    /// Counts bytes that the session stores in its own rows.
    pub(crate) fn count_bytes(&mut self, bytes: usize) {
        // Most sessions have counted their input, which saves reading the feature level.
        if self.row.usage.bytes > 0 || self.tables.shard().has_level_4() {
            self.row.usage.bytes += bytes as u64;
        }
    }

    /// Counts a value that the session stores, and makes the session hold its chunks.
    pub(crate) fn hold(&mut self, value: &Value) {
        if !is_chunked(value) {
            self.count_bytes(value.len());
            return;
        }
        for extent in extents(value) {
            let held = held_bytes(&*self.tables, self.id, extent.chunk);
            if held.is_some_and(|bytes| bytes >= extent.end()) {
                continue;
            }
            if held.is_none() {
                add_holder(&mut *self.tables, extent.chunk);
                self.row.usage.chunks += 1;
            }
            self.row.usage.bytes += u64::from(extent.end() - held.unwrap_or(0));
            self.tables.put(Key::Holding(self.id, extent.chunk), Row::Holding(extent.end()));
        }
    }
}

fn session_is_full(limits: &SessionLimits) -> Refusal {
    Refusal::TooLarge {
        what: "the session's size in bytes (`limits.size`)".into(),
        limit: limits.bytes_max(),
    }
}

/// Removes the first `limit` rows of a session's [`Key::details`] and holdings, and releases the chunks of those.
/// Returns how many it removed.
///
/// The holdings go last, so that no row is left that refers to a missing chunk.
pub(crate) fn remove_details(
    tables: &mut impl Tables,
    now: Timestamp,
    (session, usage): (SessionId, &SessionUsage),
    limit: usize,
    effects: &mut Vec<Effect>,
) -> usize {
    let removed = tables.delete_details(session, limit);
    if usage.chunks == 0 {
        return removed;
    }
    let [from, to] = [session, session.successor()].map(|id| Key::Holding(id, Digest::default()));
    let held = tables.scan(&from, &to, limit - removed);
    let mut is_due = false;
    for (key, _) in &held {
        tables.delete(key);
        if let Key::Holding(_, digest) = key {
            is_due |= remove_holder(tables, now, *digest);
        }
    }
    if is_due {
        effects.push(Effect::Timer { at: now });
    }
    removed + held.len()
}
