//! The steps of a queue that wait for a worker, in the order in which they get one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use hashbrown::HashMap;
use machine::{Admission, Priority};
use tokio::time::Instant;

use super::Key;

/// Steps in line. Those with different fairness keys take turns (weighted round robin). Those with the same one are
/// served first come, first served, where each level of priority is worth
/// [`PRIORITY_MS`](machine::limits::PRIORITY_MS) of waiting.
#[derive(Default)]
pub(super) struct Line {
    /// By fairness key. No key is without steps.
    waiting: HashMap<Arc<str>, Backlog>,
    /// All keys of `waiting`, by the numbers of their next turns, so that any of them can leave without a search.
    turns: BTreeMap<i64, Arc<str>>,
    /// Number of steps in all backlogs.
    len: usize,
}

/// A step in line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    /// Its place among the steps of its fairness key: see [`Rank::due`].
    pub(super) due: Instant,
    pub(super) key: Key,
}

/// The steps of one fairness key.
#[derive(Default)]
struct Backlog {
    steps: BTreeSet<(Instant, Key)>,
    /// Its number in `turns`.
    turn: i64,
    /// That of the step that came last.
    weight: u32,
    /// Steps left in its turn; 0 between turns.
    credit: u32,
}

/// What decides when a step gets a worker.
#[derive(Debug, Clone)]
pub struct Rank {
    /// Priority of its session.
    pub priority: Priority,
    /// Fairness key; empty for none.
    pub key: Arc<str>,
    /// Number of steps per turn of the key.
    pub weight: u32,
}

impl Rank {
    /// That of the steps of a session.
    #[must_use]
    pub fn of(admission: &Admission) -> Self {
        let (key, weight) = (admission.fairness_key.as_str().into(), admission.fairness_weight.unwrap_or(1));
        Self { priority: admission.priority, key, weight }
    }

    /// The time by which a step that arrives now is ordered.
    pub(super) fn due(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.priority.handicap_ms())
    }
}

impl Line {
    /// Adds a step. Returns the line's copy of its fairness key, so that the caller need not keep one for each step.
    pub(super) fn push(&mut self, step: Step, rank: &Rank) -> Arc<str> {
        let last = self.last_turn();
        let backlog = self.waiting.entry(Arc::clone(&rank.key)).or_default();
        if backlog.steps.is_empty() {
            backlog.turn = last + 1;
        }
        backlog.weight = rank.weight;
        self.len += usize::from(backlog.steps.insert((step.due, step.key)));
        Arc::clone(self.turns.entry(backlog.turn).or_insert_with(|| Arc::clone(&rank.key)))
    }

    /// Like [`Self::push`], for a step that got no worker. Its fairness key has its turn again.
    pub(super) fn put_back(&mut self, step: Step, rank: &Rank) -> Arc<str> {
        let key = self.push(step, rank);
        let first = self.turns.first_key_value().map_or(0, |(turn, _)| *turn);
        if let Some(backlog) = self.waiting.get_mut(&key) {
            backlog.credit = (backlog.credit + 1).min(rank.weight);
            self.turns.remove(&backlog.turn);
            backlog.turn = first - 1;
            self.turns.insert(backlog.turn, Arc::clone(&key));
        }
        key
    }

    fn last_turn(&self) -> i64 {
        self.turns.last_key_value().map_or(0, |(turn, _)| *turn)
    }

    pub(super) fn first(&self) -> Option<Step> {
        let backlog = self.waiting.get(self.turns.first_key_value()?.1)?;
        backlog.steps.first().map(|&(due, key)| Step { due, key })
    }

    /// Removes the first step, which counts towards the turn of its fairness key.
    pub(super) fn remove_first(&mut self) {
        let last = self.last_turn();
        let Some((_, key)) = self.turns.pop_first() else { return };
        let Some(backlog) = self.waiting.get_mut(&key) else { return };
        backlog.steps.pop_first();
        self.len -= 1;
        if backlog.steps.is_empty() {
            self.waiting.remove(&key);
            return;
        }
        if backlog.credit == 0 {
            backlog.credit = backlog.weight;
        }
        backlog.credit = backlog.credit.saturating_sub(1);
        if backlog.credit == 0 {
            backlog.turn = last + 1;
        }
        self.turns.insert(backlog.turn, key);
    }

    /// Removes a step that needs no worker any more. That costs its fairness key no turn.
    pub(super) fn remove(&mut self, step: Step, fairness_key: &str) {
        let Some(backlog) = self.waiting.get_mut(fairness_key) else { return };
        self.len -= usize::from(backlog.steps.remove(&(step.due, step.key)));
        if backlog.steps.is_empty() {
            self.turns.remove(&backlog.turn);
            self.waiting.remove(fairness_key);
        }
    }

    /// All steps, by fairness key, and oldest first within each.
    pub(super) fn steps(&self) -> impl Iterator<Item = Key> {
        let backlogs = self.turns.values().filter_map(|key| self.waiting.get(key));
        backlogs.flat_map(|backlog| backlog.steps.iter().map(|(_, key)| *key))
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, SessionId, ShardId, StepId};
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn push(line: &mut Line, number: u128, priority: Priority, key: &str) -> Step {
        let rank = Rank { priority, key: key.into(), weight: 1 };
        let step = Step { due: rank.due(), key: id(number) };
        line.push(step, &rank);
        step
    }

    fn put_back(line: &mut Line, step: Step, key: &str) {
        line.put_back(step, &Rank { priority: Priority::Normal, key: key.into(), weight: 1 });
    }

    fn pop(line: &mut Line) -> Option<Step> {
        line.first().inspect(|_| line.remove_first())
    }

    fn id(number: u128) -> Key {
        (SessionId::new(RegionId(0), ShardId(0), number), StepId::default())
    }

    /// Serves everybody, in order.
    fn order(line: &mut Line) -> Vec<u128> {
        std::iter::from_fn(|| pop(line)).map(|step| step.key.0.unique()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_level_of_priority_is_worth_a_minute_of_waiting() {
        let mut line = Line::default();
        for (number, priority) in (0..).zip(Priority::ALL) {
            push(&mut line, 10 + number, priority, "");
        }
        push(&mut line, 20, Priority::Normal, "");
        tokio::time::advance(Duration::from_secs(61)).await;
        push(&mut line, 30, Priority::High, "");
        push(&mut line, 31, Priority::Highest, "");
        assert_eq!(order(&mut line), [10, 11, 31, 12, 20, 30, 13, 14]);
    }

    #[tokio::test(start_paused = true)]
    async fn declined_steps_keep_their_order_and_their_priority() {
        let mut line = Line::default();
        for (number, priority) in [(3, Priority::Highest), (2, Priority::Lowest), (1, Priority::Lowest)] {
            push(&mut line, number, priority, "");
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        let declined: Vec<Step> = std::iter::from_fn(|| pop(&mut line)).collect();
        declined.into_iter().for_each(|step| put_back(&mut line, step, ""));
        push(&mut line, 4, Priority::Highest, "");
        assert_eq!(order(&mut line), [3, 4, 2, 1]);
        assert!(line.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn backlogs_are_served_in_order_and_in_proportion_to_their_weights() {
        const STEPS: u32 = 60;
        for seed in 0..200 {
            let (mut random, mut line) = (StdRng::seed_from_u64(seed), Line::default());
            let rank = |key: &str| Rank {
                priority: Priority::Normal,
                key: key.into(),
                weight: random.random_range(1..6),
            };
            let ranks = ["a", "b", "c"].map(rank);
            for number in 0..3 * STEPS {
                let rank = &ranks[(number / STEPS) as usize];
                line.push(Step { due: rank.due(), key: id(number.into()) }, rank);
            }
            let mut served = [0; 3];
            while let Some(step) = pop(&mut line) {
                let number = u32::try_from(step.key.0.unique()).expect("a small number");
                let key = (number / STEPS) as usize;
                if random.random_bool(0.3) {
                    line.put_back(step, &ranks[key]);
                    continue;
                }
                assert_eq!(number % STEPS, served[key], "seed {seed}");
                served[key] += 1;
                let turns = |key: usize| served[key] / ranks[key].weight;
                let is_fair = |other: usize| served[other] == STEPS || turns(key).abs_diff(turns(other)) <= 1;
                assert!((0..3).all(is_fair), "seed {seed}: {served:?} with {ranks:?}");
            }
            assert_eq!(served, [STEPS; 3], "seed {seed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn removing_steps_keeps_the_order_of_the_others() {
        let mut line = Line::default();
        let steps = [(10, "a"), (11, "a"), (12, "a"), (13, "a"), (21, "b"), (30, "c"), (32, "c")]
            .map(|(number, key)| (push(&mut line, number, Priority::Normal, key), key));
        let declined = pop(&mut line).expect("a step");
        put_back(&mut line, declined, "a");
        assert_eq!(line.len(), 7);
        for (step, key) in steps.into_iter().filter(|(step, _)| step.key.0.unique() % 2 == 1) {
            line.remove(step, key);
        }
        assert_eq!(line.len(), 4);
        assert_eq!(order(&mut line), [10, 30, 12, 32]);
        assert_eq!((line.len(), line.waiting.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn fairness_keys_take_turns() {
        let mut line = Line::default();
        for number in 10..15 {
            push(&mut line, number, Priority::Highest, "many");
        }
        push(&mut line, 20, Priority::Lowest, "few");
        push(&mut line, 21, Priority::Normal, "few");
        push(&mut line, 30, Priority::Normal, "");
        // Nobody gets a worker for a step that was canceled, so its key still has its turn.
        let canceled = line.first().expect("a step");
        line.remove(canceled, "many");
        assert_eq!(order(&mut line), [11, 21, 30, 12, 20, 13, 14]);
        assert!(line.is_empty() && line.waiting.is_empty());

        for (number, key) in [(10, "many"), (11, "many"), (12, "many"), (20, "few")] {
            push(&mut line, number, Priority::Normal, key);
        }
        let declined = pop(&mut line).expect("a step");
        put_back(&mut line, declined, "many");
        assert_eq!(order(&mut line), [10, 20, 11, 12], "steps without a worker cost the others no turn");
    }
}
