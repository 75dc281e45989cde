//! Values of the audit log.

use ids::{Digest, Timestamp};
use machine::{AuditCursor, AuditHead, AuditLink, AuditRow, AuditUpdate, Command, Key, Row};

fn link(seq: u8) -> AuditLink {
    AuditLink { seq: seq.into(), mac: Digest([seq; 32]) }
}

fn row() -> AuditRow {
    AuditRow {
        id: 701,
        at: Timestamp(702),
        entry: "{}".into(),
        follows: link(1),
        follows_unsealed: true,
        key: 703,
        mac: Digest([2; 32]),
    }
}

fn head() -> AuditHead {
    AuditHead { expired: link(3), last: link(4), key: 704, seal: Digest([5; 32]) }
}

fn cursor() -> AuditCursor {
    AuditCursor { row: link(6), at: Timestamp(705) }
}

pub(crate) fn commands() -> [Command; 2] {
    let advance = AuditUpdate::Advance {
        after: Digest([7; 32]),
        added: vec![(706, row())],
        expired: vec![707],
        head: head(),
    };
    [advance, AuditUpdate::Sent(cursor())].map(|update| Command::Audit(Box::new(update)))
}

pub(crate) fn rows() -> [(Key, Row); 3] {
    [
        (Key::AuditHead, Row::AuditHead(Box::new(head()))),
        (Key::AuditSent, Row::AuditSent(Box::new(cursor()))),
        (Key::Audit(708), Row::Audit(Box::new(row()))),
    ]
}
