//! The history of a copy of a shard, by which entries from another region are accepted or refused.
//!
//! Positions and epochs alone do not tell two histories of the same length apart: a copy that received one entry too
//! many from an owner that has lost the shard would go on with the entries of the next one. Every entry therefore also
//! carries the chained hash of all entries before it.

use core::cmp::Ordering;

use ids::{Epoch, Position};

/// Where a copy's history ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Lineage {
    /// Position of the last entry.
    pub position: Position,
    /// Epoch of the last entry.
    pub epoch: Epoch,
    /// Position of the first entry of this epoch.
    pub begin: Position,
    /// Chained hash of all entries.
    pub chain: u128,
}

/// How an entry continues a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Link {
    /// Its position.
    pub position: Position,
    /// Its epoch.
    pub epoch: Epoch,
    /// Chained hash of all entries before it.
    pub before: u128,
    /// Whether it is the first entry of its epoch.
    pub begins: bool,
}

/// Why an entry does not continue a history. Every replica refuses it alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Discontinuity {
    /// Entries are missing before it, or it was applied already.
    Position,
    /// Its epoch has ended, or was not begun.
    Epoch,
    /// It follows other entries than those of this copy.
    Chain,
}

impl Lineage {
    /// Checks whether an entry continues this history.
    ///
    /// # Errors
    ///
    /// It does not; the error says why.
    pub fn check(&self, link: &Link) -> Result<(), Discontinuity> {
        if link.position.0 != self.position.0 + 1 {
            return Err(Discontinuity::Position);
        }
        let is_of_epoch = if link.begins { link.epoch > self.epoch } else { link.epoch == self.epoch };
        if !is_of_epoch {
            return Err(Discontinuity::Epoch);
        }
        if link.before == self.chain { Ok(()) } else { Err(Discontinuity::Chain) }
    }

    /// Whether a copy that ends like this has entries that this history will never have. `false` if it may just be
    /// ahead.
    #[must_use]
    pub fn excludes(&self, copy: &Self) -> bool {
        match copy.epoch.cmp(&self.epoch) {
            Ordering::Less => copy.position >= self.begin,
            Ordering::Equal => {
                copy.begin != self.begin || copy.position == self.position && copy.chain != self.chain
            }
            Ordering::Greater => false,
        }
    }

    /// Whether a copy certainly has everything of this history. One of a later epoch may lack its last entries.
    #[must_use]
    pub fn is_held_by(&self, copy: &Self) -> bool {
        (copy.epoch, copy.begin) == (self.epoch, self.begin) && copy.position >= self.position
    }

    /// Whether a copy has nothing that this history lacks, unless that was replaced when a later epoch began.
    #[must_use]
    pub fn covers(&self, copy: &Self) -> bool {
        copy.epoch < self.epoch || copy.is_held_by(self)
    }

    /// Adds an entry that was checked. `chain` is the chained hash including it.
    ///
    /// # Panics
    ///
    /// The entry does not continue the history.
    pub fn push(&mut self, link: &Link, chain: u128) {
        assert_eq!(self.check(link), Ok(()), "the entry does not continue the history");
        let begin = if link.begins { link.position } else { self.begin };
        *self = Self { position: link.position, epoch: link.epoch, begin, chain };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_with_other_entries_are_told_from_those_that_are_ahead() {
        let lineage = |epoch, begin, position, chain| Lineage {
            position: Position(position),
            epoch: Epoch(epoch),
            begin: Position(begin),
            chain,
        };
        let here = lineage(2, 10, 20, 7);
        assert!(!here.excludes(&lineage(1, 1, 9, 1)), "it lacks the epoch");
        assert!(here.excludes(&lineage(1, 1, 10, 1)), "its epoch ended before");
        assert!(!here.excludes(&lineage(2, 10, 15, 1)) && !here.excludes(&lineage(2, 10, 25, 1)));
        assert!(here.excludes(&lineage(2, 12, 25, 1)), "it began the epoch later");
        assert!(!here.excludes(&here) && here.excludes(&lineage(2, 10, 20, 8)));
        assert!(!here.excludes(&lineage(3, 21, 21, 1)), "it knows a later owner");
        assert!(here.is_held_by(&here) && here.is_held_by(&lineage(2, 10, 25, 1)));
        for copy in
            [lineage(2, 10, 19, 7), lineage(1, 1, 25, 7), lineage(2, 12, 25, 7), lineage(3, 21, 25, 7)]
        {
            assert!(!here.is_held_by(&copy), "{copy:?}");
        }
        assert!(
            here.covers(&here) && here.covers(&lineage(2, 10, 15, 1)) && here.covers(&lineage(1, 1, 25, 7))
        );
        assert!(!here.covers(&lineage(2, 10, 21, 7)) && !here.covers(&lineage(3, 15, 16, 7)));
    }

    #[test]
    fn only_the_next_entry_of_the_same_history_is_accepted() {
        let lineage = Lineage { position: Position(7), epoch: Epoch(2), begin: Position(5), chain: 99 };
        let next = Link { position: Position(8), epoch: Epoch(2), before: 99, begins: false };
        assert_eq!(lineage.check(&next), Ok(()));
        assert_eq!(lineage.check(&Link { position: Position(7), ..next }), Err(Discontinuity::Position));
        assert_eq!(lineage.check(&Link { position: Position(9), ..next }), Err(Discontinuity::Position));
        assert_eq!(lineage.check(&Link { epoch: Epoch(1), ..next }), Err(Discontinuity::Epoch));
        assert_eq!(lineage.check(&Link { epoch: Epoch(3), ..next }), Err(Discontinuity::Epoch), "not begun");
        assert_eq!(lineage.check(&Link { before: 98, ..next }), Err(Discontinuity::Chain));
        let begin = Link { epoch: Epoch(3), begins: true, ..next };
        assert_eq!(lineage.check(&begin), Ok(()));
        assert_eq!(lineage.check(&Link { epoch: Epoch(2), ..begin }), Err(Discontinuity::Epoch));
        let mut after = lineage;
        after.push(&begin, 100);
        assert_eq!(after, Lineage { position: Position(8), epoch: Epoch(3), begin: Position(8), chain: 100 });
    }
}
