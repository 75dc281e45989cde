//! Markers: the names that a region holds, and those whose pointers it has yet to release.
//!
//! - **Invariant:** a marker has exactly one [`Key::MarkerReview`].

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::Timestamp;

use crate::{
    Command, Effect, Key, Name, NameKind, Outcome, QueuedRow, Read, Refusal, Row, Tables,
    apply::{self, apply_one, check_len},
    conversation_lock, limits,
};

/// How long a region keeps a name that stands for nothing any more, in milliseconds.
pub const NAME_IDLE_MS: u64 = limits::START_KEY_KEPT_MS;
/// How old a claim may be when it makes a marker, in milliseconds. A retired marker is kept as long, to refuse the
/// claims that were sent before.
pub(super) const CLAIM_MS: u64 = 3_600_000;

/// What a region knows about a name that may point to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// Whether the region may use the name.
    pub standing: Standing,
    /// Its last use, or when the last delayed session will ask for its lock.
    pub used_at: Timestamp,
    /// When the leader looks at it next.
    pub review_at: Timestamp,
    /// The last change of a deleted namespace of this name.
    pub version: u64,
}

/// Whether a region may use a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The region has used it without a claim, and claims it before the next use.
    Listed,
    /// It may, while the shard counts this many restores. A backup has markers that were retired since.
    Held(u32),
    /// It gave the name up at this time.
    Retired(Timestamp),
}

/// The marker of a name.
pub fn read_marker(tables: &impl Read, name: &Name) -> Option<Marker> {
    match tables.get(&Key::Marker(Box::new(name.clone()))) {
        Some(Row::Marker(marker)) => Some(*marker),
        _ => None,
    }
}

/// Whether the region holds a name of this shard.
pub fn holds_name(tables: &impl Read, name: &Name) -> bool {
    held(tables, name).is_some()
}

fn held(tables: &impl Read, name: &Name) -> Option<Marker> {
    read_marker(tables, name).filter(|marker| marker.standing == Standing::Held(tables.shard().restores))
}

/// The markers whose review is due, the earliest first.
pub fn due_markers(tables: &impl Read, now: Timestamp, limit: usize) -> Vec<(Name, Marker)> {
    let first = |at| Key::MarkerReview(at, Box::new(Name::new(NameKind::Lock, "", "")));
    let due = tables.scan(&first(Timestamp(0)), &first(Timestamp(now.0.saturating_add(1))), limit);
    let marked = due.into_iter().filter_map(|(key, _)| match key {
        Key::MarkerReview(_, name) => read_marker(tables, &name).map(|marker| (*name, marker)),
        _ => None,
    });
    marked.collect()
}

fn put(tables: &mut impl Tables, name: &Name, before: Option<Marker>, marker: Marker) {
    let review = |at| Key::MarkerReview(at, Box::new(name.clone()));
    if before.map(|before| before.review_at) != Some(marker.review_at) {
        if let Some(before) = before {
            tables.delete(&review(before.review_at));
        }
        tables.put(review(marker.review_at), Row::Present);
    }
    tables.put(Key::Marker(Box::new(name.clone())), Row::Marker(Box::new(marker)));
}

/// Changes the standing of a name, and keeps the rest of its marker.
fn set(tables: &mut impl Tables, name: &Name, standing: Standing, used_at: Timestamp) {
    let before = read_marker(&*tables, name);
    let review_at = match standing {
        Standing::Retired(at) => at.plus_millis(CLAIM_MS),
        Standing::Listed | Standing::Held(_) => used_at.plus_millis(NAME_IDLE_MS),
    };
    let (used_at, version) = before.map_or((used_at, 0), |of| (of.used_at.max(used_at), of.version));
    put(tables, name, before, Marker { standing, used_at, review_at, version });
}

/// Whether this shard has what a name stands for.
fn exists(tables: &impl Read, Name { kind, tenant, text }: &Name) -> bool {
    let has = |key: Key| tables.get(&key).is_some();
    match kind {
        NameKind::Lock => {
            let conversation = text.strip_prefix(conversation_lock("").as_str());
            has(Key::Lock(tenant.clone(), text.clone()))
                || conversation.is_some_and(|name| {
                    has(Key::Conversation(tenant.clone(), name.into()))
                        || !crate::unfinished_turns(tables, tenant, name, 1).is_empty()
                })
        }
        NameKind::Namespace => has(Key::NamespaceName(tenant.clone(), text.clone())),
        NameKind::StartKey => has(Key::Idempotency(tenant.clone(), String::new(), text.clone())),
    }
}

/// `Named`: applies a command if the region holds the name that it uses.
pub(crate) fn named<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (name, command): (&Name, &Command),
    effects: &mut Vec<Effect>,
) -> apply::Result {
    // Nesting would be unbounded.
    if matches!(command, Command::Named { .. }) {
        return Err(Refusal::WrongResolution);
    }
    held(&*tables, name).ok_or(Refusal::NameNotHeld)?;
    let outcome = apply_one(tables, now, command, effects)?;
    let mut used_at = now;
    // A delayed session has no row of its lock until its time has come.
    if let Outcome::Started { session, .. } = outcome
        && let Some(Row::Queued(QueuedRow { timer: Some(at), .. })) = tables.get(&Key::Queued(session))
    {
        used_at = used_at.max(at);
    }
    if let Some(marker) = read_marker(&*tables, name).filter(|marker| marker.used_at < used_at) {
        put(tables, name, Some(marker), Marker { used_at, ..marker });
    }
    Ok(outcome)
}

pub(super) fn hold(
    tables: &mut impl Tables,
    now: Timestamp,
    name: &Name,
    since: Timestamp,
) -> Result<(), Refusal> {
    check_len("name", name.tenant.len().max(name.text.len()), limits::NAME_BYTES_MAX)?;
    let standing = read_marker(&*tables, name).map(|marker| marker.standing);
    let is_overtaken = matches!(standing, Some(Standing::Retired(at)) if since <= at);
    if is_overtaken || since.plus_millis(CLAIM_MS) <= now {
        return Err(Refusal::NameNotHeld);
    }
    let restores = tables.shard().restores;
    set(tables, name, Standing::Held(restores), now);
    Ok(())
}

pub(super) fn list(tables: &mut impl Tables, now: Timestamp, name: &Name, used_at: Timestamp) {
    match read_marker(&*tables, name) {
        Some(marker) => {
            put(tables, name, Some(marker), Marker { used_at: marker.used_at.max(used_at), ..marker });
        }
        None => set(tables, name, Standing::Listed, used_at.max(now)),
    }
}

pub(super) fn review(tables: &mut impl Tables, now: Timestamp, name: &Name, is_used: bool) {
    let Some(marker) = read_marker(&*tables, name) else { return };
    if marker.review_at > now || matches!(marker.standing, Standing::Retired(_)) {
        return;
    }
    let used_at = if is_used || exists(&*tables, name) { marker.used_at.max(now) } else { marker.used_at };
    let is_idle = used_at.plus_millis(NAME_IDLE_MS) <= now;
    set(tables, name, if is_idle { Standing::Retired(now) } else { marker.standing }, used_at);
}

pub(super) fn retire(tables: &mut impl Tables, now: Timestamp, name: &Name) -> Result<(), Refusal> {
    check_len("name", name.tenant.len().max(name.text.len()), limits::NAME_BYTES_MAX)?;
    if exists(&*tables, name) || read_marker(&*tables, name).is_some_and(|marker| marker.used_at > now) {
        return Err(Refusal::NameInUse);
    }
    set(tables, name, Standing::Retired(now), now);
    Ok(())
}

pub(super) fn forget(tables: &mut impl Tables, now: Timestamp, name: &Name, retired_at: Timestamp) {
    let is_over =
        |marker: &Marker| marker.standing == Standing::Retired(retired_at) && marker.review_at <= now;
    if let Some(marker) = read_marker(&*tables, name).filter(is_over) {
        tables.delete(&Key::MarkerReview(marker.review_at, Box::new(name.clone())));
        tables.delete(&Key::Marker(Box::new(name.clone())));
    }
}

/// The change after which a new namespace begins, if it has a marker. Versions are fencing tokens, and an earlier
/// namespace of this name may have been in another region, so they follow the time rather than the shard's position.
pub(crate) fn first_version(tables: &impl Read, now: Timestamp, (tenant, name): (&str, &str)) -> Option<u64> {
    read_marker(tables, &Name::new(NameKind::Namespace, tenant, name)).map(|marker| marker.version.max(now.0))
}

/// Remembers the last change of a namespace that is being deleted, which may be ahead of the time.
pub(crate) fn keep_version(tables: &mut impl Tables, (tenant, name): (&str, &str), version: u64) {
    let name = Name::new(NameKind::Namespace, tenant, name);
    if let Some(marker) = read_marker(&*tables, &name) {
        put(tables, &name, Some(marker), Marker { version, ..marker });
    }
}
