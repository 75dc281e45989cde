//! The lines of a queue whose workers have versions: one for each version, and one for sessions that are not pinned.

use std::{
    collections::BTreeSet,
    ops::Bound::{Included, Unbounded},
    sync::Arc,
};

use consensus::Group;
use ids::{SessionId, StepId, Timestamp};
use machine::Read as _;

use super::{Key, Line, Matching, Queue, Rank, State, keys_of};
use crate::QueueKey;

/// Which versions of a queue could use a share of its limit, by their ranks.
#[derive(Debug)]
pub(crate) struct VersionDemand {
    /// Those that have workers, and for which tasks wait at this leader.
    pub(crate) wanted: BTreeSet<u64>,
    pub(crate) newest: u64,
    /// The time that the nodes have in common.
    pub(crate) now: Timestamp,
}

impl Queue {
    /// The rank of the newest version that serves it.
    pub(super) fn newest(&self) -> u64 {
        let serving = self.nodes.values().filter(|slots| slots.capacity > 0 || slots.limited);
        serving.map(|slots| slots.rank).max().unwrap_or(0)
    }
}

impl State {
    /// All lines of a queue. That of a version may be missing until the next announcement.
    pub(super) fn lines<'a>(&'a self, queue: &'a QueueKey) -> impl Iterator<Item = &'a Queue> {
        let pinned = self.pinned.range::<QueueKey, _>((Included(queue), Unbounded)).map(|key| &**key);
        let pinned = pinned.take_while(move |key| key.tenant == queue.tenant && key.queue == queue.queue);
        std::iter::once(queue).chain(pinned).filter_map(|key| self.queues.get(key))
    }
}

impl Matching {
    /// `None` if the queue has no versions.
    pub(crate) fn version_demand(&self, queue: &QueueKey) -> Option<VersionDemand> {
        let (now, state) = (self.clock.wall(), self.state.lock());
        state.lines(queue).nth(1)?;
        let waiting = state.lines(queue).filter(|line| !line.entries.is_empty() && line.has_worker());
        let wanted = waiting.map(Queue::newest).collect();
        Some(VersionDemand { wanted, newest: state.queues.get(queue).map_or(0, Queue::newest), now })
    }

    /// Takes the waiting tasks of a session to the lines of the versions that it has now.
    pub fn follow_move(self: &Arc<Self>, group: &Group, session: SessionId) {
        let Some(row) = group.latest().session(session) else { return };
        let range = (session, StepId::default())..(session.successor(), StepId::default());
        let keys: Vec<Key> = self.state.lock().waiting.range(range).map(|(key, _)| *key).collect();
        for key in keys {
            let mut state = self.state.lock();
            let Some(task) = state.waiting.get(&key) else { continue };
            let (work, version) = (task.work, row.version_for(&task.queue.queue));
            if version != task.queue.version {
                let queue =
                    Arc::new(QueueKey { version: version.to_owned(), ..QueueKey::clone(&task.queue) });
                let rank = Rank::of(&row.admission);
                state.enqueue(&queue, work, (rank.due(), &rank), Line::push);
                self.start_queued(state, &queue);
            }
        }
    }

    /// Like [`Self::follow_move`], for all pinned tasks of a shard.
    pub fn follow_moves(self: &Arc<Self>, group: &Group) {
        let state = self.state.lock();
        let is_pinned = |key: &Key| state.waiting.get(key).is_some_and(|task| task.queue.is_pinned());
        let pinned = keys_of(&state.waiting, group.shard()).filter(is_pinned);
        let sessions: BTreeSet<SessionId> = pinned.map(|(session, _)| session).collect();
        drop(state);
        for session in sessions {
            self.follow_move(group, session);
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::peer;

    use super::*;
    use crate::fixture::{self, Fixture};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_version_without_workers_wants_no_share_of_a_limit() {
        let fixture = Fixture::start().await;
        let (matching, (queue, rank)) = (&fixture.workers.matching, fixture::queue());
        for (unique, version) in [(1, "gone"), (2, "old")] {
            let line = Arc::new(QueueKey { version: version.into(), ..QueueKey::clone(&queue) });
            assert!(matching.reserve_or_enqueue(&line, fixture.start_task(unique).await, &rank).is_none());
        }
        let QueueKey { tenant, queue: name, .. } = QueueKey::clone(&queue);
        let old = peer::announce::Queue {
            tenant,
            queue: name,
            version: "old".into(),
            rank: 7,
            limited: true,
            ..Default::default()
        };
        matching.announced(peer::Announce { node: 99, incarnation: 1, queues: vec![old] });
        assert_eq!(matching.version_demand(&queue).unwrap().wanted, BTreeSet::from([7]));
        matching.stop_leading(fixture.group().shard());
        fixture.stop().await;
    }
}
