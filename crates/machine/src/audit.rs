//! The audit log, in shard 0. Since feature level 4.
//!
//! The machine has no keys, so it stores what the proposer has authenticated. A proposal names the head that it
//! continues, and has no effect if another one came first.
//!
//! - **Invariant:** a row and its [`Key::AuditId`] are written and removed together.

use alloc::{boxed::Box, vec::Vec};

use ids::{Digest, Timestamp};

use crate::{Key, Read, Row, Tables, Value};

/// Names a row together with its content. The default precedes the first row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuditLink {
    /// Its number, counted from 1.
    pub seq: u64,
    /// Its authentication code.
    pub mac: Digest,
}

/// An entry of the audit log, chained to the one before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRow {
    /// The id of the entry.
    pub id: u128,
    /// When it was chained, which may be long after it happened.
    pub at: Timestamp,
    /// The entry, as JSON text.
    pub entry: Value,
    /// The row before it in the chain.
    pub follows: AuditLink,
    /// Whether the log had no valid head when this row was written.
    pub follows_unsealed: bool,
    /// The id of the key of `mac`.
    pub key: u64,
    /// Authenticates the number of the row and all other fields.
    pub mac: Digest,
}

/// Both ends of the chain. Its seal reveals rows that are removed from either.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuditHead {
    /// The last row that has expired.
    pub expired: AuditLink,
    /// The last row.
    pub last: AuditLink,
    /// The id of the key of `seal`.
    pub key: u64,
    /// Authenticates the other fields.
    pub seal: Digest,
}

/// The last row that a sink has received.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuditCursor {
    /// The row.
    pub row: AuditLink,
    /// When it was chained.
    pub at: Timestamp,
}

/// A change of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditUpdate {
    /// Moves the ends of the chain, unless the head has changed meanwhile.
    Advance {
        /// The seal of the head that the proposer has read; the default if there was none.
        after: Digest,
        /// New rows, with their numbers.
        added: Vec<(u64, AuditRow)>,
        /// The numbers of the rows that expire.
        expired: Vec<u64>,
        /// The new head.
        head: AuditHead,
    },
    /// Records how far the HTTPS sink has got.
    Sent(AuditCursor),
}

/// The head of the audit log, if it has one.
pub fn audit_head(tables: &impl Read) -> Option<AuditHead> {
    match tables.get(&Key::AuditHead) {
        Some(Row::AuditHead(head)) => Some(*head),
        _ => None,
    }
}

/// How far the HTTPS sink has got.
pub fn audit_sent(tables: &impl Read) -> AuditCursor {
    match tables.get(&Key::AuditSent) {
        Some(Row::AuditSent(cursor)) => *cursor,
        _ => AuditCursor::default(),
    }
}

/// The row of the audit log with this number.
pub fn audit_row(tables: &impl Read, seq: u64) -> Option<AuditRow> {
    match tables.get(&Key::Audit(seq)) {
        Some(Row::Audit(row)) => Some(*row),
        _ => None,
    }
}

/// Up to `limit` rows of the audit log with their numbers, beginning at `from`.
pub fn audit_rows(tables: &impl Read, from: u64, limit: usize) -> Vec<(u64, AuditRow)> {
    let numbered = |found: (Key, Row)| match found {
        (Key::Audit(seq), Row::Audit(row)) => Some((seq, *row)),
        _ => None,
    };
    tables.scan(&Key::Audit(from), &Key::AuditId(0), limit).into_iter().filter_map(numbered).collect()
}

pub(crate) fn update(tables: &mut impl Tables, update: &AuditUpdate) {
    match update {
        AuditUpdate::Sent(cursor) => tables.put(Key::AuditSent, Row::AuditSent(Box::new(*cursor))),
        AuditUpdate::Advance { after, added, expired, head } => {
            if audit_head(&*tables).unwrap_or_default().seal != *after {
                return;
            }
            for seq in expired {
                if let Some(row) = audit_row(&*tables, *seq) {
                    tables.delete(&Key::AuditId(row.id));
                    tables.delete(&Key::Audit(*seq));
                }
            }
            for (seq, row) in added {
                tables.put(Key::AuditId(row.id), Row::Present);
                tables.put(Key::Audit(*seq), Row::Audit(Box::new(row.clone())));
            }
            tables.put(Key::AuditHead, Row::AuditHead(Box::new(*head)));
        }
    }
}
