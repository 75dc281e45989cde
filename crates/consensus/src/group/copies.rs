//! What other clusters have of a shard, as its owner learns it.

use std::{collections::BTreeMap, time::Duration};

use ids::{Position, Timestamp};
use machine::{Lineage, Read as _};
use tokio::sync::watch;

use crate::Group;

/// How often a call that waits checks whether an operator has degraded the shard.
const DEGRADED_POLL: Duration = Duration::from_millis(500);

/// How the wait for another cluster has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copied {
    /// It has the entries.
    Confirmed,
    /// An operator has decided to go on without it.
    Degraded,
    /// This node may no longer act as owner, and a new owner may lack the entries.
    Uncertain,
}

impl Copied {
    /// Whether the entries may have effects outside the cluster.
    #[must_use]
    pub fn may_proceed(self) -> bool {
        self != Self::Uncertain
    }
}

/// The copies of a shard in other clusters.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// Where each of them ends, and the shard time of its last entry, by cluster.
    known: watch::Sender<BTreeMap<u128, (Lineage, Timestamp)>>,
    /// Number of calls that wait for them.
    waiting: watch::Sender<usize>,
}

/// Counts a call that waits.
struct Waiting<'a>(&'a Copies);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.send_modify(|waiting| *waiting -= 1);
    }
}

impl Group {
    /// Whether other clusters hold the shard as well, according to the configuration.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        self.copies.is_some()
    }

    /// Whether an operator has decided that nothing waits for the other clusters.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.has_copies() && self.latest().shard().degraded
    }

    /// Waits until another cluster has every entry that this node has applied, up to a shard time, so that they survive
    /// the loss of this cluster. Does not wait if no other cluster is configured.
    pub async fn until_copied(&self, until: Timestamp) -> Copied {
        let Some(copies) = &self.copies else { return Copied::Confirmed };
        let applied = self.standing().lineage;
        let is_copied = |known: &BTreeMap<u128, (Lineage, Timestamp)>| {
            // Copies of a later epoch do not tell whether they have everything of an earlier one.
            let needed =
                if self.machine.epoch() == applied.epoch { applied } else { self.standing().lineage };
            let is_after = |copy: &Lineage, now: Timestamp| {
                now > until && (copy.epoch, copy.begin) == (needed.epoch, needed.begin)
            };
            known.values().any(|(copy, now)| is_after(copy, *now) || needed.is_held_by(copy))
        };
        let mut known = copies.known.subscribe();
        let mut is_degraded = self.is_degraded();
        if self.is_owned() && !is_degraded && !is_copied(&known.borrow_and_update()) {
            copies.waiting.send_modify(|waiting| *waiting += 1);
            let _waiting = Waiting(copies);
            // The sender lives as long as `self`.
            while !is_degraded
                && tokio::time::timeout(DEGRADED_POLL, known.wait_for(is_copied)).await.is_err()
            {
                is_degraded = self.is_degraded();
            }
        }
        match (self.is_owned() && self.may_act(), is_degraded) {
            (true, false) => Copied::Confirmed,
            (true, true) => Copied::Degraded,
            (false, _) => Copied::Uncertain,
        }
    }

    /// Records where the copy in another cluster ends, and the shard time of its last entry.
    pub fn record_copy(&self, cluster: u128, copy: Lineage, now: Timestamp) {
        let Some(copies) = &self.copies else { return };
        // One of its nodes may lag behind another.
        copies.known.send_if_modified(|known| {
            let last = known.entry(cluster).or_default();
            let is_newer = (copy.epoch, copy.position) > (last.0.epoch, last.0.position);
            *last = if is_newer { (copy, now) } else { *last };
            is_newer
        });
    }

    /// Number of calls that wait in [`Group::until_copied`]; `None` if no other cluster is configured.
    #[must_use]
    pub fn waiting_for_copies(&self) -> Option<watch::Receiver<usize>> {
        Some(self.copies.as_ref()?.waiting.subscribe())
    }

    /// Waits until this node has applied an entry after a position.
    pub async fn until_beyond(&self, position: Position) {
        let is_beyond = |_: &u64| self.standing().lineage.position > position;
        // The sender lives as long as `self`.
        let _ = self.machine.next().wait_for(is_beyond).await;
    }
}
