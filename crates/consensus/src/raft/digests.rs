//! Digests of a shard's rows, by which replicas find out whether their states are equal.

use std::collections::VecDeque;

use ::machine::Command;
use ids::Position;
use parking_lot::Mutex;
use storage::RowDigest;

/// Number of row digests kept.
const DIGESTS_LEN: usize = 16;

/// The digest of the rows before an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordedDigest {
    pub(crate) index: u64,
    pub(crate) position: Position,
    pub(crate) digest: RowDigest,
}

/// The latest digests that entries requested.
#[derive(Debug, Default)]
pub(super) struct Digests(Mutex<VecDeque<RecordedDigest>>);

/// The digest that most replicas had at a position, and this one's, which differs.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) position: Position,
    pub(super) ours: RowDigest,
    pub(super) agreed: RowDigest,
}

impl Digests {
    pub(super) fn last(&self) -> Option<RecordedDigest> {
        self.0.lock().back().copied()
    }

    pub(super) fn find(&self, is_wanted: impl Fn(&RecordedDigest) -> bool) -> Option<RecordedDigest> {
        self.0.lock().iter().find(|digest| is_wanted(digest)).copied()
    }

    /// Compares the digests with those that an entry says most replicas had.
    pub(super) fn compare(&self, entry: &record::Entry) -> Result<(), Difference> {
        for command in &entry.commands {
            let Command::CheckDigest { agreed: Some((position, agreed)) } = command else { continue };
            let (position, agreed) = (*position, RowDigest(*agreed));
            let ours = self.find(|digest| digest.position == position);
            if let Some(ours) = ours.filter(|ours| ours.digest != agreed) {
                return Err(Difference { position, ours: ours.digest, agreed });
            }
        }
        Ok(())
    }

    pub(super) fn push(&self, digest: RecordedDigest) {
        let mut digests = self.0.lock();
        assert!(digests.back().is_none_or(|last| last.index < digest.index), "digests are out of order");
        if digests.len() == DIGESTS_LEN {
            digests.pop_front();
        }
        digests.push_back(digest);
    }
}
