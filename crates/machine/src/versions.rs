//! Versions of workers' code: which is the newest of a queue, and which a session is pinned to. Since feature level 5.
//!
//! No event records a pin. So a fork or an import goes to the newest version, like any new session.
//!
//! - **Invariant:** [`Key::Pinned`] has exactly the pins of the sessions that have not ended.

use alloc::{boxed::Box, collections::BTreeMap, format, string::String, sync::Arc, vec::Vec};

use ids::SessionId;

use crate::{
    Effect, Key, Outcome, Read, Refusal, Row, SessionRow, Tables,
    apply::{Result, check_len},
    limits::NAME_BYTES_MAX,
};

/// Number of pairs of a queue and a version that a tenant's row remembers.
const KNOWN_MAX: usize = 1_024;

/// The version whose workers get a session's tasks of one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPin {
    /// The queue.
    pub queue: String,
    /// The version.
    pub version: String,
}

/// A version that a worker of a queue has had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownVersion {
    /// The queue.
    pub queue: String,
    /// The version.
    pub version: String,
    /// Higher for a version that first connected later. Workers without a version have 0.
    pub rank: u64,
}

/// A change to versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionUpdate {
    /// For shard 0: a worker has connected. Its version becomes the newest of those queues that do not know it.
    Register {
        /// The tenant of the worker.
        tenant: String,
        /// Its queues.
        queues: Vec<String>,
        /// Its version.
        version: String,
    },
    /// A worker is about to get a task. Refused if the session has another version for that queue.
    Pin {
        /// The session.
        session: SessionId,
        /// The queue of the task, and the version of the worker.
        pin: VersionPin,
    },
    /// An operator replaces pins. Workers keep the tasks that they have.
    Move {
        /// The session, which may have ended.
        session: SessionId,
        /// The queues whose pins change.
        queues: Vec<String>,
        /// Empty to remove the pins.
        version: String,
    },
}

impl VersionUpdate {
    /// The session that it changes.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Self::Register { .. } => None,
            Self::Pin { session, .. } | Self::Move { session, .. } => Some(*session),
        }
    }
}

impl SessionRow {
    /// The version that gets its tasks of a queue; empty if it is not pinned.
    #[must_use]
    pub fn version_for(&self, queue: &str) -> &str {
        let pinned = self.pins.iter().find(|pin| pin.queue == queue).map(|pin| &pin.version);
        let tried = || self.trial().filter(|trial| trial.runs_queue(queue)).map(|trial| &trial.version);
        pinned.or_else(tried).map_or("", String::as_str)
    }
}

/// The versions of a tenant's queues, oldest first. Read them from shard 0.
pub fn known_versions(tables: &impl Read, tenant: &str) -> Vec<KnownVersion> {
    match tables.get(&Key::Versions(tenant.into())) {
        Some(Row::Versions(known)) => known,
        _ => Vec::new(),
    }
}

/// The pins of a tenant's sessions that have not ended, each with the first `limit` of those sessions.
pub fn pinned_sessions(tables: &impl Read, tenant: &str, limit: usize) -> Vec<(VersionPin, Vec<SessionId>)> {
    let first = |names: [String; 3]| Key::Pinned(Box::new(names), SessionId::default());
    let end = first([format!("{tenant}\0"), String::new(), String::new()]);
    let (mut from, mut all) = (first([tenant.into(), String::new(), String::new()]), Vec::new());
    while let Some((Key::Pinned(names, _), _)) = tables.scan(&from, &end, 1).pop() {
        let [_, queue, version] = *names;
        let next = first([tenant.into(), queue.clone(), format!("{version}\0")]);
        let session = |(key, _): (Key, Row)| if let Key::Pinned(_, id) = key { Some(id) } else { None };
        let sessions = tables.scan(&from, &next, limit).into_iter().filter_map(session).collect();
        all.push((VersionPin { queue, version }, sessions));
        from = next;
    }
    all
}

/// Adds the pins of a session to the index, or removes them.
pub(crate) fn index(tables: &mut impl Tables, id: SessionId, row: &SessionRow, is_needed: bool) {
    for VersionPin { queue, version } in &row.pins {
        let key = Key::Pinned(Box::new([row.tenant.clone(), queue.clone(), version.clone()]), id);
        if is_needed {
            tables.put(key, Row::Present);
        } else {
            tables.delete(&key);
        }
    }
}

/// `Versions`.
pub(crate) fn update(tables: &mut impl Tables, update: &VersionUpdate, effects: &mut Vec<Effect>) -> Result {
    match update {
        VersionUpdate::Register { tenant, queues, version } => {
            check_names(queues, version)?;
            register(tables, tenant, queues, version);
        }
        VersionUpdate::Pin { session, pin } => {
            let row = tables.session(*session).ok_or(Refusal::UnknownSession(*session))?;
            match row.version_for(&pin.queue) {
                "" => set_pins(tables, *session, &row, core::slice::from_ref(&pin.queue), &pin.version)?,
                version if version == pin.version => {}
                _ => return Err(Refusal::WrongResolution),
            }
        }
        VersionUpdate::Move { session, queues, version } => {
            let row = tables.session(*session).ok_or(Refusal::UnknownSession(*session))?;
            set_pins(tables, *session, &row, queues, version)?;
            effects.push(Effect::Moved { session: *session });
        }
    }
    Ok(Outcome::Done)
}

fn check_names(queues: &[String], version: &str) -> core::result::Result<(), Refusal> {
    check_len("name", queues.iter().map(String::len).fold(version.len(), usize::max), NAME_BYTES_MAX)
}

fn register(tables: &mut impl Tables, tenant: &str, queues: &[String], version: &str) {
    let mut known = known_versions(&*tables, tenant);
    let rank = known.last().map_or(0, |last| last.rank) + 1;
    for queue in queues {
        if !known.iter().any(|of| of.queue == *queue && of.version == version) {
            known.push(KnownVersion { queue: queue.clone(), version: version.into(), rank });
        }
    }
    while known.len() > KNOWN_MAX {
        // So that a queue with many deploys does not make another forget the order of its few versions.
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for of in &known {
            *counts.entry(&of.queue).or_default() += 1;
        }
        let most = counts.values().max();
        let oldest = known.iter().position(|of| counts.get(of.queue.as_str()) == most).unwrap_or(0);
        known.remove(oldest);
    }
    tables.put(Key::Versions(tenant.into()), Row::Versions(known));
}

fn set_pins(
    tables: &mut impl Tables,
    id: SessionId,
    before: &SessionRow,
    queues: &[String],
    version: &str,
) -> core::result::Result<(), Refusal> {
    check_names(queues, version)?;
    let mut row = before.clone();
    for queue in queues {
        row.pins.retain(|pin| pin.queue != *queue);
        row.pins.extend(
            (!version.is_empty()).then(|| VersionPin { queue: queue.clone(), version: version.into() }),
        );
    }
    if !row.status.is_ended() {
        index(tables, id, before, false);
        index(tables, id, &row, true);
    }
    tables.put(Key::Session(id), Row::Session(Arc::new(row)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;
    use crate::MemoryTables;

    #[test]
    fn a_version_keeps_its_rank_and_a_busy_queue_forgets_only_its_own() {
        let mut tables = MemoryTables::default();
        for version in ["b", "a", "b"] {
            register(&mut tables, "t", &["quiet".into()], version);
        }
        for number in 0..KNOWN_MAX {
            register(&mut tables, "t", &["busy".into()], &number.to_string());
        }
        let known = known_versions(&tables, "t");
        let first: Vec<_> = known.iter().take(3).map(|of| (of.version.as_str(), of.rank)).collect();
        assert_eq!((known.len(), first), (KNOWN_MAX, [("b", 1), ("a", 2), ("2", 5)].into()));
        assert_eq!(known_versions(&tables, "other"), []);
    }
}
