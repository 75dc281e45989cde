//! Keeps the waiting steps and the lines of their queues in agreement.
//!
//! **Invariant:** a step is in `waiting` exactly if it is in the line of its queue. So the length of a line counts the
//! steps that wait, and no sweep has to look for those that have left.

use std::{collections::BTreeMap, sync::Arc};

use ids::{NodeId, RegionId, SessionId, ShardId, StepId};
use machine::Work;
use tokio::time::Instant;

use super::{Key, Line, Rank, State, Step};
use crate::QueueKey;

pub(super) struct Waiting {
    pub(super) work: Work,
    pub(super) queue: Arc<QueueKey>,
    /// Together with `fairness_key`, its place in the line.
    due: Instant,
    fairness_key: Arc<str>,
}

impl State {
    /// Makes a step wait, instead of any other dispatch of it. `enter` gives it its place in the line.
    pub(super) fn enqueue(
        &mut self,
        queue: &Arc<QueueKey>,
        work: Work,
        (due, rank): (Instant, &Rank),
        enter: fn(&mut Line, Step, &Rank) -> Arc<str>,
    ) {
        let key = (work.session, work.step);
        self.remove_waiting(key);
        let line = &mut self.queues.entry(Arc::clone(queue)).or_default().entries;
        let fairness_key = enter(line, Step { due, key }, rank);
        self.waiting.insert(key, Waiting { work, queue: Arc::clone(queue), due, fairness_key });
    }

    /// Takes a step out of its line, if it waits.
    pub(super) fn remove_waiting(&mut self, key: Key) {
        if let Some(task) = self.waiting.remove(&key)
            && let Some(queue) = self.queues.get_mut(&task.queue)
        {
            queue.entries.remove(Step { due: task.due, key }, &task.fairness_key);
        }
    }

    /// Removes up to `limit` waiting steps of a shard. Returns whether there may be more.
    pub(super) fn remove_waiting_of(&mut self, shard: ShardId, limit: usize) -> bool {
        let keys: Vec<Key> = keys_of(&self.waiting, shard).take(limit).collect();
        for key in &keys {
            self.remove_waiting(*key);
        }
        keys.len() == limit
    }

    /// Removes steps from the front of a queue while there are free slots.
    pub(super) fn dequeue(&mut self, queue: &Arc<QueueKey>, me: NodeId) -> Vec<(Work, NodeId, Instant)> {
        let mut taken = Vec::new();
        while let Some(Step { due, key }) = self.queues.get(queue).and_then(|queue| queue.entries.first())
            && let Some(node) = self.reserve(queue, me)
        {
            if let Some(queue) = self.queues.get_mut(queue) {
                queue.entries.remove_first();
            }
            taken.extend(self.waiting.remove(&key).map(|waiting| (waiting.work, node, due)));
        }
        if let Some(queue) = self.queues.get_mut(queue)
            && queue.entries.is_empty()
        {
            // Nothing waits any more, so the next step may try every node again.
            queue.nodes.values_mut().for_each(|slots| (slots.full, slots.credit) = (false, 0));
        }
        taken
    }
}

/// The keys of one shard, without a look at those of the others. Ids sort by region, and then by shard.
pub(super) fn keys_of<V>(steps: &BTreeMap<Key, V>, shard: ShardId) -> impl Iterator<Item = Key> {
    let region = |key: Option<&Key>| key.map_or(0, |(session, _)| session.region().0);
    let regions = region(steps.keys().next())..=region(steps.keys().next_back());
    regions.map(RegionId).flat_map(move |region| {
        let first = (SessionId::new(region, shard, 0), StepId::default());
        let keys = steps.range(first..).map(|(key, _)| *key);
        keys.take_while(move |(session, _)| session.region() == region && session.shard() == shard)
    })
}

#[cfg(test)]
mod tests {
    use ids::{Attempt, Dispatch};

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn a_line_has_exactly_the_steps_that_wait() {
        let (mut state, (queue, rank)) = (State::default(), fixture::queue());
        let work = |shard, unique, dispatch| Work {
            session: SessionId::new(RegionId(3), ShardId(shard), unique),
            step: StepId::default(),
            attempt: Attempt(1),
            dispatch: Dispatch(dispatch),
            external: true,
        };
        let lengths = |state: &State| (state.waiting.len(), state.queues[&queue].entries.len());
        for dispatch in 1..=2 {
            for (shard, unique) in (0..3).flat_map(|shard| (0..5).map(move |unique| (shard, unique))) {
                state.enqueue(&queue, work(shard, unique, dispatch), (rank.due(), &rank), Line::push);
            }
            assert_eq!(lengths(&state), (15, 15), "a new dispatch replaces the one before");
        }
        assert!(state.remove_waiting_of(ShardId(1), 3));
        assert_eq!(lengths(&state), (12, 12));
        assert!(!state.remove_waiting_of(ShardId(1), 3));
        assert_eq!(lengths(&state), (10, 10));
        assert_eq!([0, 1, 2].map(|shard| keys_of(&state.waiting, ShardId(shard)).count()), [5, 0, 5]);
    }
}
