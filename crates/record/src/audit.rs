//! The audit log.

use bytes::Bytes;
use ids::Timestamp;
use machine::{AuditCursor, AuditHead, AuditLink, AuditRow, AuditUpdate};

use super::{
    common::{digest, to_digest, to_u128},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, update_audit},
};

fn encode_link(link: AuditLink) -> storage::AuditLink {
    storage::AuditLink { seq: link.seq, mac: digest(link.mac) }
}

fn decode_link(link: Option<storage::AuditLink>) -> Result<AuditLink, Error> {
    let link = link.ok_or_else(|| missing("a link of the audit log"))?;
    Ok(AuditLink { seq: link.seq, mac: to_digest(&link.mac)? })
}

pub(super) fn encode_row(row: &AuditRow) -> storage::AuditRow {
    storage::AuditRow {
        id: Bytes::copy_from_slice(&row.id.to_be_bytes()),
        at: row.at.0,
        entry: row.entry.clone(),
        follows: Some(encode_link(row.follows)),
        follows_unsealed: row.follows_unsealed,
        key: row.key,
        mac: digest(row.mac),
    }
}

pub(super) fn decode_row(row: storage::AuditRow) -> Result<AuditRow, Error> {
    Ok(AuditRow {
        id: to_u128(&row.id)?,
        at: Timestamp(row.at),
        entry: row.entry,
        follows: decode_link(row.follows)?,
        follows_unsealed: row.follows_unsealed,
        key: row.key,
        mac: to_digest(&row.mac)?,
    })
}

pub(super) fn encode_head(head: &AuditHead) -> storage::AuditHead {
    storage::AuditHead {
        expired: Some(encode_link(head.expired)),
        last: Some(encode_link(head.last)),
        key: head.key,
        seal: digest(head.seal),
    }
}

pub(super) fn decode_head(head: storage::AuditHead) -> Result<AuditHead, Error> {
    Ok(AuditHead {
        expired: decode_link(head.expired)?,
        last: decode_link(head.last)?,
        key: head.key,
        seal: to_digest(&head.seal)?,
    })
}

pub(super) fn encode_cursor(cursor: &AuditCursor) -> storage::AuditCursor {
    storage::AuditCursor { row: Some(encode_link(cursor.row)), at: cursor.at.0 }
}

pub(super) fn decode_cursor(cursor: storage::AuditCursor) -> Result<AuditCursor, Error> {
    Ok(AuditCursor { row: decode_link(cursor.row)?, at: Timestamp(cursor.at) })
}

pub(super) fn encode_update(update: &AuditUpdate) -> storage::UpdateAudit {
    let change = match update {
        AuditUpdate::Advance { after, added, expired, head } => {
            let numbered =
                |(seq, row): &(u64, AuditRow)| update_audit::Added { seq: *seq, row: Some(encode_row(row)) };
            update_audit::Change::Advance(update_audit::Advance {
                after: digest(*after),
                added: added.iter().map(numbered).collect(),
                expired: expired.clone(),
                head: Some(encode_head(head)),
            })
        }
        AuditUpdate::Sent(cursor) => update_audit::Change::Sent(encode_cursor(cursor)),
    };
    storage::UpdateAudit { change: Some(change) }
}

pub(super) fn decode_update(update: storage::UpdateAudit) -> Result<AuditUpdate, Error> {
    let numbered = |added: update_audit::Added| -> Result<(u64, AuditRow), Error> {
        Ok((added.seq, decode_row(added.row.ok_or_else(|| missing("a row of the audit log"))?)?))
    };
    Ok(match update.change.ok_or_else(|| missing("a change of the audit log"))? {
        update_audit::Change::Advance(advance) => AuditUpdate::Advance {
            after: to_digest(&advance.after)?,
            added: advance.added.into_iter().map(numbered).collect::<Result<_, _>>()?,
            expired: advance.expired,
            head: decode_head(advance.head.ok_or_else(|| missing("the head of the audit log"))?)?,
        },
        update_audit::Change::Sent(cursor) => AuditUpdate::Sent(decode_cursor(cursor)?),
    })
}

/// Approximate encoded size of an update.
pub(super) fn update_len(update: &AuditUpdate) -> usize {
    match update {
        AuditUpdate::Advance { added, expired, .. } => {
            added.iter().map(|(_, row)| row.entry.len() + 160).sum::<usize>() + expired.len() * 10 + 128
        }
        AuditUpdate::Sent(_) => 0,
    }
}
