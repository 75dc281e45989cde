//! When this node was running, so that outages of the whole cluster count against the uptime.

use bytes::Bytes;
use ids::Timestamp;
use parking_lot::Mutex;
use proto::envelope::{self, Kind};
use sla::{message::Presence, release_0_4};
use storage::MetadataEntry;

/// Keeps the presence of this node across restarts.
#[derive(Debug, Default)]
pub(crate) struct Attendance(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    presence: Option<Presence>,
    /// Whether `presence` includes this run.
    is_resumed: bool,
}

impl State {
    fn at(&mut self, now: Timestamp) -> &mut Presence {
        let presence = match self.presence.take() {
            Some(presence) if self.is_resumed => Presence { until: now.0, ..presence },
            before => release_0_4::resume(before, now),
        };
        self.is_resumed = true;
        self.presence.insert(presence)
    }
}

impl Attendance {
    /// Takes what the previous run has stored. Must be called before anything else.
    pub(crate) fn restore(&self, stored: &[u8]) {
        match envelope::unseal::<Presence>(Kind::Measured, stored) {
            Ok(presence) => *self.0.lock() = State { presence: Some(presence), is_resumed: false },
            Err(error) => tracing::warn!(%error, "skipping an unreadable record of this node's downtime"),
        }
    }

    /// Records that the node is running, in a cluster of this size.
    pub(crate) fn attend(&self, now: Timestamp, members: usize) {
        self.0.lock().at(now).members = u32::try_from(members).unwrap_or(u32::MAX);
    }

    /// What other nodes are told.
    pub(crate) fn presence(&self) -> Option<Presence> {
        self.0.lock().presence.clone()
    }

    /// The entry to store, once the node has attended in this run or an earlier one.
    pub(crate) fn entry(&self, now: Timestamp) -> Option<MetadataEntry> {
        let mut state = self.0.lock();
        state.presence.as_ref()?;
        let value = envelope::seal(Kind::Measured, &*state.at(now));
        Some(MetadataEntry { key: Bytes::from_static(MetadataEntry::PRESENCE_KEY), value: Some(value) })
    }
}

#[cfg(test)]
mod tests {
    use sla::message::Downtime;

    use super::*;

    #[test]
    fn downtime_is_remembered_across_restarts() {
        let first = Attendance::default();
        assert!(first.entry(Timestamp(5)).is_none());
        first.attend(Timestamp(10), 3);
        let second = Attendance::default();
        second.restore(&first.entry(Timestamp(40)).unwrap().value.unwrap());
        assert!(second.entry(Timestamp(100)).is_some());
        second.attend(Timestamp(200), 5);
        let presence = second.presence().unwrap();
        assert_eq!((presence.since, presence.until), (10, 200));
        assert_eq!(presence.downtimes, [Downtime { from: 40, until: 100, members: 3 }]);
    }
}
