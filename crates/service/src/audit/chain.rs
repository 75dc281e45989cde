//! Extends, shortens and reads the chain of rows. These functions only read tables, and return what to propose.
//!
//! - **Invariant:** no update hides that the log was tampered with. A row that is in the way is stepped over, and the
//!   first row after a head that is not authentic says so.

use api::audit::AuditEntry;
use ids::{Digest, Timestamp};
use machine::{
    AuditCursor, AuditHead, AuditLink, AuditRow, AuditUpdate, Key, Read, audit_head, audit_row, audit_rows,
};

use super::Keys;

/// Number of rows that are read at a time, and that one update lets expire.
const ROWS_PER_SCAN: usize = 512;

/// The ends of the chain, by its head if that is authentic, and otherwise by the rows that are there.
pub(super) struct Ends {
    pub(super) expired: AuditLink,
    pub(super) last: AuditLink,
    /// False if the head is not authentic, or if there are rows without one.
    pub(super) is_sealed: bool,
    /// What an update has to name.
    seal: Digest,
}

impl Ends {
    pub(super) fn read(tables: &impl Read, keys: &Keys) -> Self {
        let head = audit_head(tables);
        if let Some(AuditHead { expired, last, seal, .. }) = head.filter(|head| keys.has_sealed(head)) {
            return Self { expired, last, is_sealed: true, seal };
        }
        let first = audit_rows(tables, 0, 1).pop();
        let is_sealed = head.is_none() && first.is_none();
        let expired = first.filter(|(seq, row)| row.follows.seq < *seq).map(|(_, row)| row.follows);
        let seq = last_where(tables, |_| true);
        let last = audit_row(tables, seq).map(|row| AuditLink { seq, mac: row.mac });
        Self {
            expired: expired.unwrap_or_default(),
            last: last.unwrap_or_default(),
            is_sealed,
            seal: head.unwrap_or_default().seal,
        }
    }
}

/// The number of the last row of which a condition holds that holds only of a prefix of the rows; 0 if there is none.
pub(super) fn last_where(tables: &impl Read, holds: impl Fn(&AuditRow) -> bool) -> u64 {
    bisect(tables, |_, row| holds(row))
}

fn bisect(tables: &impl Read, holds: impl Fn(u64, &AuditRow) -> bool) -> u64 {
    let (mut found, mut highest) = (0, u64::MAX);
    while found < highest {
        let middle = found + (highest - found).div_ceil(2);
        match audit_rows(tables, middle, 1).pop().filter(|(seq, row)| holds(*seq, row)) {
            Some((seq, _)) => found = seq,
            None => highest = middle - 1,
        }
    }
    found
}

/// All rows from a number on.
pub(super) fn rows<T: Read>(tables: &T, from: u64) -> impl Iterator<Item = (u64, AuditRow)> {
    let mut next = Some(from);
    let scans = std::iter::from_fn(move || {
        let scanned = audit_rows(tables, next?, ROWS_PER_SCAN);
        next = scanned.last()?.0.checked_add(1);
        Some(scanned)
    });
    scans.flatten()
}

/// All rows up to a number, the last one first.
pub(super) fn rows_backwards<T: Read>(tables: &T, through: u64) -> impl Iterator<Item = (u64, AuditRow)> {
    let mut through = through;
    let scans = std::iter::from_fn(move || {
        // Tables are scanned only forwards, and the numbers may have gaps of any size.
        let last = Some(bisect(tables, |seq, _| seq <= through)).filter(|last| *last > 0)?;
        through = last.saturating_sub(ROWS_PER_SCAN as u64);
        let scanned = audit_rows(tables, through + 1, ROWS_PER_SCAN);
        Some(scanned.into_iter().rev().filter(move |(seq, _)| *seq <= last))
    });
    scans.flatten()
}

fn id_of(entry: &AuditEntry) -> u128 {
    u128::from_str_radix(&entry.id, 16).unwrap_or_default()
}

pub(super) fn is_chained(tables: &impl Read, entry: &AuditEntry) -> bool {
    tables.get(&Key::AuditId(id_of(entry))).is_some()
}

/// The update that appends those of the entries that are not chained yet; `None` if there are none.
pub(super) fn extend(
    tables: &impl Read,
    keys: &Keys,
    now: Timestamp,
    entries: &[AuditEntry],
) -> Option<AuditUpdate> {
    let ends = Ends::read(tables, keys);
    let (mut last, mut added) = (ends.last, Vec::new());
    for entry in entries.iter().filter(|entry| !is_chained(tables, entry)) {
        let seq = (last.seq.checked_add(1)?..u64::MAX).find(|seq| audit_row(tables, *seq).is_none())?;
        let row = AuditRow {
            id: id_of(entry),
            at: now,
            entry: serde_json::to_vec(entry).unwrap_or_default().into(),
            follows: last,
            follows_unsealed: !ends.is_sealed && added.is_empty(),
            key: 0,
            mac: Digest::default(),
        };
        let row = keys.sign_row(seq, row);
        last = AuditLink { seq, mac: row.mac };
        added.push((seq, row));
    }
    let head = keys.seal(ends.expired, last);
    (!added.is_empty()).then_some(AuditUpdate::Advance { after: ends.seal, added, expired: Vec::new(), head })
}

/// The update that removes rows from before a time, up to the number `through`; `None` if there are none.
///
/// Only the time of an authentic row counts. Otherwise whoever changes a row could also make it expire.
pub(super) fn expire(
    tables: &impl Read,
    keys: &Keys,
    before: Timestamp,
    through: u64,
) -> Option<AuditUpdate> {
    let head = audit_head(tables).filter(|head| keys.has_sealed(head))?;
    let (mut passed, mut proven) = (Vec::new(), 0);
    for (seq, row) in rows(tables, head.expired.seq + 1) {
        let is_authentic = keys.has_signed_row(seq, &row);
        if proven == ROWS_PER_SCAN || seq > through.min(head.last.seq) || is_authentic && row.at >= before {
            break;
        }
        if passed.len() < ROWS_PER_SCAN {
            passed.push(AuditLink { seq, mac: row.mac });
        }
        if is_authentic {
            proven = passed.len();
        }
    }
    passed.truncate(proven);
    Some(AuditUpdate::Advance {
        after: head.seal,
        added: Vec::new(),
        head: keys.seal(*passed.last()?, head.last),
        expired: passed.iter().map(|link| link.seq).collect(),
    })
}

/// The number of the last row that a sink has.
///
/// After a restore or a takeover, other rows may have the numbers of those that it got last. They are later ones.
pub(super) fn received(tables: &impl Read, cursor: AuditCursor) -> u64 {
    if cursor.row.seq == 0 || audit_row(tables, cursor.row.seq).is_some_and(|row| row.mac == cursor.row.mac) {
        return cursor.row.seq;
    }
    last_where(tables, |row| row.at <= cursor.at).min(cursor.row.seq)
}

/// The entry in a row, as clients and sinks get it.
pub(super) fn show(keys: &Keys, seq: u64, row: &AuditRow) -> AuditEntry {
    let entry: AuditEntry = serde_json::from_slice(&row.entry).unwrap_or_default();
    AuditEntry { seq: Some(seq), mac: Some(row.mac.into()), suspect: !keys.has_signed_row(seq, row), ..entry }
}
