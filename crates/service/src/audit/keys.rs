//! The keys of the audit log, and what exactly they authenticate. Everything is HMAC-SHA256.
//!
//! Each kind of message begins with a label of its own, and only its last field has a variable length.

use aws_lc_rs::hmac;
use ids::Digest;
use machine::{AuditHead, AuditLink, AuditRow};

struct Key {
    id: u64,
    secret: hmac::Key,
}

impl Key {
    fn new(secret: &str) -> Self {
        let key = Self { id: 0, secret: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()) };
        let named = key.mac(&[b"orchestra audit key\0"]);
        Self { id: named.0.first_chunk().copied().map_or(0, u64::from_be_bytes), ..key }
    }

    fn mac(&self, parts: &[&[u8]]) -> Digest {
        let mut context = hmac::Context::with_key(&self.secret);
        parts.iter().for_each(|part| context.update(part));
        let mut mac = Digest::default();
        mac.0.copy_from_slice(context.sign().as_ref());
        mac
    }

    fn row(&self, seq: u64, row: &AuditRow) -> Digest {
        self.mac(&[
            b"orchestra audit row\0",
            &seq.to_be_bytes(),
            &row.id.to_be_bytes(),
            &row.at.0.to_be_bytes(),
            &row.follows.seq.to_be_bytes(),
            &row.follows.mac.0,
            &[u8::from(row.follows_unsealed)],
            &row.entry[..],
        ])
    }

    fn head(&self, expired: AuditLink, last: AuditLink) -> Digest {
        self.mac(&[
            b"orchestra audit head\0",
            &expired.seq.to_be_bytes(),
            &expired.mac.0,
            &last.seq.to_be_bytes(),
            &last.mac.0,
        ])
    }

    fn line(&self, text: &str) -> Digest {
        self.mac(&[b"orchestra audit spool\0", text.as_bytes()])
    }
}

/// The key that writes, and others that only verify.
pub struct Keys {
    current: Key,
    others: Vec<Key>,
}

impl Keys {
    /// Takes the secrets.
    #[must_use]
    pub fn new(current: &str, others: &[String]) -> Self {
        Self { current: Key::new(current), others: others.iter().map(|secret| Key::new(secret)).collect() }
    }

    fn all(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.current).chain(&self.others)
    }

    fn find(&self, id: u64) -> Option<&Key> {
        self.all().find(|key| key.id == id)
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.find(id).is_some()
    }

    /// Sets the key and the code of a row.
    pub(super) fn sign_row(&self, seq: u64, row: AuditRow) -> AuditRow {
        AuditRow { key: self.current.id, mac: self.current.row(seq, &row), ..row }
    }

    pub(super) fn has_signed_row(&self, seq: u64, row: &AuditRow) -> bool {
        self.find(row.key).is_some_and(|key| key.row(seq, row) == row.mac)
    }

    pub(super) fn seal(&self, expired: AuditLink, last: AuditLink) -> AuditHead {
        AuditHead { expired, last, key: self.current.id, seal: self.current.head(expired, last) }
    }

    pub(super) fn has_sealed(&self, head: &AuditHead) -> bool {
        self.find(head.key).is_some_and(|key| key.head(head.expired, head.last) == head.seal)
    }

    pub(super) fn sign_line(&self, text: &str) -> Digest {
        self.current.line(text)
    }

    pub(super) fn has_signed_line(&self, text: &str, mac: Digest) -> bool {
        self.all().any(|key| key.line(text) == mac)
    }
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}
