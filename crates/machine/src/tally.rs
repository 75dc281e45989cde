//! What each tenant has in a shard, as sums that quotas are compared with. Since feature level 4.
//!
//! A shard keeps no tallies until it gets [`Command::Tally`](crate::Command::Tally), so that a cluster without quotas
//! does not pay for them. Each of these commands adds some of the rows that exist already, and moves a cursor past
//! them. Whatever changes the share of a session, a namespace or a conversation goes through [`put`] and [`delete`].
//!
//! - **Invariant:** after every command, a tally is the sum of the tenant's rows before the cursor.

use alloc::{boxed::Box, string::String, vec::Vec};
use core::ops::{AddAssign, Range};

use ids::{NamespaceId, ScopeId, SessionId};

use crate::{Key, Read, Row, Tables};

/// Number of existing rows that one command adds.
pub const TALLIED_PER_COMMAND: usize = 256;

/// What a tenant has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// Sessions that have not ended.
    pub sessions: u64,
    /// Records of agent memory.
    pub records: u64,
    /// Bytes of the values of its sessions, of its records and of its conversations.
    pub bytes: u64,
    /// Sessions created since the shard keeps tallies. It only grows, so differences give a rate.
    pub started: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.sessions = self.sessions.saturating_add(other.sessions);
        self.records = self.records.saturating_add(other.records);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.started = self.started.saturating_add(other.started);
    }
}

/// The first row that is not in the tallies yet. Cursors sort like the keys that they stand for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TallyCursor {
    /// A session.
    Session(SessionId),
    /// A namespace of agent memory.
    Namespace(NamespaceId),
    /// A conversation, by tenant and name.
    Conversation(String, String),
    /// None: the tallies are complete.
    End,
}

impl TallyCursor {
    fn at(key: &Key) -> Option<Self> {
        match key {
            Key::Session(id) => Some(Self::Session(*id)),
            Key::Namespace(id) => Some(Self::Namespace(*id)),
            Key::Conversation(tenant, name) => Some(Self::Conversation(tenant.clone(), name.clone())),
            _ => None,
        }
    }

    /// The rest of its table, and the beginning of the next one.
    fn rest(&self) -> Option<(Range<Key>, Self)> {
        Some(match self {
            Self::Session(id) => (
                Key::Session(*id)..Key::Scope(SessionId::default(), ScopeId(0)),
                Self::Namespace(NamespaceId(0)),
            ),
            Self::Namespace(id) => (
                Key::Namespace(*id)..Key::Memory(NamespaceId(0), String::new()),
                Self::Conversation(String::new(), String::new()),
            ),
            Self::Conversation(tenant, name) => {
                (Key::Conversation(tenant.clone(), name.clone())..Key::Exchange(0, 0), Self::End)
            }
            Self::End => return None,
        })
    }
}

/// How far a shard has counted; `None` if it keeps no tallies.
pub fn tally_cursor(tables: &impl Read) -> Option<TallyCursor> {
    match tables.get(&Key::TallyCursor) {
        Some(Row::TallyCursor(cursor)) => Some(*cursor),
        _ => None,
    }
}

/// What a tenant has in one shard.
pub fn read_tally(tables: &impl Read, tenant: &str) -> Tally {
    match tables.get(&Key::Tally(tenant.into())) {
        Some(Row::Tally(tally)) => tally,
        _ => Tally::default(),
    }
}

/// The tenants that have a tally in one shard.
pub fn tenants_with_tally(tables: &impl Read) -> Vec<String> {
    let rows = tables.scan(&Key::Tally(String::new()), &Key::TallyCursor, usize::MAX);
    let tenant = |(key, _): (Key, Row)| if let Key::Tally(tenant) = key { Some(tenant) } else { None };
    rows.into_iter().filter_map(tenant).collect()
}

/// `Tally`: begins to keep tallies, or adds the next rows to them.
pub(crate) fn advance(tables: &mut impl Tables) {
    let mut cursor = tally_cursor(&*tables).unwrap_or_else(|| TallyCursor::Session(SessionId::default()));
    let mut left = TALLIED_PER_COMMAND;
    while let Some((range, next_table)) = cursor.rest() {
        let mut rows = tables.scan(&range.start, &range.end, left + 1);
        let next_row = if rows.len() > left { rows.pop() } else { None };
        left -= rows.len();
        for (tenant, added) in rows.iter().filter_map(|(key, row)| share(key, row)) {
            change(tables, tenant, Tally::default(), added);
        }
        if let Some(next_row) = next_row.and_then(|(key, _)| TallyCursor::at(&key)) {
            cursor = next_row;
            break;
        }
        cursor = next_table;
    }
    tables.put(Key::TallyCursor, Row::TallyCursor(Box::new(cursor)));
}

/// Sets a row, and updates the tally of its tenant.
pub(crate) fn put(tables: &mut impl Tables, key: Key, row: Row) {
    track(tables, &key, Some(&row));
    tables.put(key, row);
}

/// Removes a row, and updates the tally of its tenant.
pub(crate) fn delete(tables: &mut impl Tables, key: &Key) {
    track(tables, key, None);
    tables.delete(key);
}

/// Removes the tally of a tenant that has nothing left.
pub(crate) fn remove_if_empty(tables: &mut impl Tables, tenant: &str) {
    let Tally { sessions, records, bytes, .. } = read_tally(&*tables, tenant);
    if (sessions, records, bytes) == (0, 0, 0) {
        tables.delete(&Key::Tally(tenant.into()));
    }
}

fn track(tables: &mut impl Tables, key: &Key, after: Option<&Row>) {
    // The rows of a replay count when they are published.
    if tables.is_replay() {
        return;
    }
    let Some(position) = TallyCursor::at(key) else { return };
    let Some(cursor) = tally_cursor(&*tables) else { return };
    let before = tables.get(key);
    let shares = [before.as_ref(), after].map(|row| share(key, row?));
    let Some((tenant, _)) = shares[0].or(shares[1]) else { return };
    let [removed, mut added] =
        shares.map(|share| share.filter(|_| position < cursor).map(|(_, tally)| tally).unwrap_or_default());
    added.started = u64::from(before.is_none() && matches!(key, Key::Session(_)));
    change(tables, tenant, removed, added);
}

/// The tenant of a row, and what the row adds to its tally.
fn share<'a>(key: &'a Key, row: &'a Row) -> Option<(&'a str, Tally)> {
    let (tenant, sessions, records, bytes) = match (key, row) {
        (_, Row::Session(row)) => (&row.tenant, u64::from(!row.status.is_ended()), 0, row.usage.bytes),
        (_, Row::Namespace(row)) => (&row.tenant, 0, row.records, row.bytes),
        (Key::Conversation(tenant, _), Row::Conversation(row)) => (tenant, 0, 0, row.bytes),
        _ => return None,
    };
    Some((tenant.as_str(), Tally { sessions, records, bytes, started: 0 }))
}

fn change(tables: &mut impl Tables, tenant: &str, removed: Tally, added: Tally) {
    if removed == added {
        return;
    }
    let mut tally = read_tally(&*tables, tenant);
    tally += added;
    tally.sessions = tally.sessions.saturating_sub(removed.sessions);
    tally.records = tally.records.saturating_sub(removed.records);
    tally.bytes = tally.bytes.saturating_sub(removed.bytes);
    tables.put(Key::Tally(tenant.into()), Row::Tally(tally));
}
