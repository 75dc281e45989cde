//! This node's shares of the limits of queues: the bookkeeping, without the network.
//!
//! A limit is divided among the nodes in proportion to the slots of their workers. Any leader can offer a task to any
//! node, so the shares depend neither on where tasks wait nor on who leads.
//!
//! **Invariant:** the shares never add up to more than the limit. A node first raises its claim, then asks all others
//! for theirs, and only then uses what they leave. Of two nodes that do so at once, at least one sees the other's claim
//! (the flag principle of mutual exclusion).
//!
//! In a world, the nodes of a region divide its share of the limit in this way.

use std::{
    collections::{HashSet, VecDeque},
    time::Duration,
};

use hashbrown::HashMap;
use ids::{NodeId, Timestamp};
use machine::QueueLimit;
use shares::Reading;
use tokio::time::Instant;

use crate::{QueueKey, TaskId};

/// For how long nodes that take turns round their shares in the same way. A change takes up to three rounds.
const TURN_MS: u64 = 5_000;

/// What a node reports about a queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Claim {
    pub(super) node: NodeId,
    /// Slots of its workers.
    pub(super) capacity: u32,
    /// Those that tasks of other queues leave.
    pub(super) usable: u32,
    pub(super) claimed: u32,
}

/// The queues that have a limit.
pub(super) type Shares = HashMap<QueueKey, Share>;

/// This node's share of a limit.
#[derive(Debug, Default)]
pub(super) struct Share {
    /// The limit of the queue.
    configured: u32,
    /// The region's share of that, if it counts all regions together.
    of_region: Option<u64>,
    /// What the nodes divide: the lesser of both.
    limit: u32,
    /// What this node is entitled to, as far as it knows.
    wanted: u32,
    /// The part of that which no other node claims.
    allowed: u32,
    pub(super) running: HashSet<TaskId>,
    /// The period of a rate limit; zero for none.
    period: Duration,
    /// When tasks were handed out within that period, oldest first.
    started: VecDeque<Instant>,
    /// What is added to the running totals of the shares before they are rounded down, in 65,536ths of a task.
    offset: u16,
}

impl Share {
    /// How many tasks may run on this node's workers.
    pub(super) fn allowed(&self) -> u32 {
        self.allowed
    }

    pub(super) fn configured(&self) -> u32 {
        self.configured
    }

    pub(super) fn has_room(&self) -> bool {
        self.in_use() < self.allowed
    }

    /// Counts a task that is handed out.
    pub(super) fn start(&mut self, task: TaskId, now: Instant) {
        self.running.insert(task);
        if !self.period.is_zero() {
            self.started.push_back(now);
        }
    }

    /// How many tasks the rate limit allows now. `None` if no recent start counts against one, or the queue is paused.
    pub(super) fn rate_room(&self) -> Option<u32> {
        let started = u32::try_from(self.started.len()).unwrap_or(u32::MAX);
        (started > 0 && self.limit > 0).then(|| self.allowed.saturating_sub(started))
    }

    /// Forgets the starts that are a period old. Returns for how many tasks that makes room.
    pub(super) fn expire(&mut self, now: Instant) -> u32 {
        let before = self.in_use().min(self.allowed);
        let expired = self.started.partition_point(|at| *at + self.period <= now);
        self.started.drain(..expired);
        before.saturating_sub(self.in_use())
    }

    fn in_use(&self) -> u32 {
        u32::try_from(self.running.len().max(self.started.len())).unwrap_or(u32::MAX)
    }

    /// What other nodes must leave to this one.
    pub(super) fn claimed(&self) -> u32 {
        self.wanted.max(self.in_use())
    }

    /// Gives up the place of a task whose worker has left, until the next round. It may run on at another node.
    pub(super) fn give_up(&mut self, task: TaskId) {
        self.allowed = self.allowed.saturating_sub(self.running.remove(&task).into());
    }

    /// What the witness has to know, given the tasks that wait at this node and the slots of its workers.
    pub(super) fn reading(&self, waiting: u64, slots: u32) -> Reading {
        let (in_use, slots) = (u64::from(self.in_use()), u64::from(slots));
        Reading {
            limit: self.configured.into(),
            used: 0,
            own: self.running.len() as u64,
            claimed: in_use.max(self.allowed.into()),
            demand: in_use + waiting,
            // How many tasks a slot takes within a period is not known, so the share of a rate may double each time.
            capacity: if self.period.is_zero() || slots == 0 { slots } else { slots + 2 * in_use },
        }
    }

    pub(super) fn set_limit(&mut self, QueueLimit { tasks, per_ms }: QueueLimit) {
        // A pause must not erase the recent starts.
        if tasks > 0 {
            self.period = Duration::from_millis(per_ms.into());
        }
        self.configured = tasks;
        self.set_region_share(self.of_region);
    }

    /// If that lowers what the nodes divide, all reduce their shares in proportion without asking each other.
    pub(super) fn set_region_share(&mut self, of_region: Option<u64>) {
        self.of_region = of_region;
        let limit =
            of_region.and_then(|share| u32::try_from(share).ok()).unwrap_or(u32::MAX).min(self.configured);
        if limit < self.limit {
            let reduced = u64::from(self.allowed) * u64::from(limit) / u64::from(self.limit);
            self.allowed = u32::try_from(reduced).unwrap_or(0);
            self.wanted = self.allowed;
        }
        self.limit = limit;
    }

    /// Lets the nodes take turns at what does not divide evenly, given the time; `None` ends that. A node whose share
    /// is always rounded to nothing would never run the tasks that only its workers may get.
    pub(super) fn take_turns(&mut self, now: Option<Timestamp>) {
        // Multiples of the golden ratio spread evenly over any stretch of turns.
        let offset = now.map_or(0, |now| (now.as_millis() / TURN_MS).wrapping_mul(40_503) % 65_536);
        self.offset = u16::try_from(offset).unwrap_or(0);
    }

    /// Uses what the others leave, and claims what is due to this node. They must have been asked after the last call.
    pub(super) fn settle(&mut self, own: Claim, others: &[Claim]) {
        let left = others.iter().fold(self.limit, |left, other| left.saturating_sub(other.claimed));
        // If other queues keep all workers busy, any slot may be free next.
        let are_busy = others.iter().chain([&own]).all(|of| of.usable == 0);
        let slots = |of: &Claim| u64::from(if are_busy { of.capacity } else { of.usable });
        let before: u64 = others.iter().filter(|other| other.node < own.node).map(slots).sum();
        let all: u64 = others.iter().chain([&own]).map(slots).sum();
        // Rounding the running totals makes the shares add up to the limit.
        let offset = u128::from(all) * u128::from(self.offset) / 65_536;
        let due = |slots: u64| (u128::from(self.limit) * u128::from(slots) + offset) / u128::from(all.max(1));
        let wanted = u32::try_from(due(before + slots(&own)) - due(before)).unwrap_or(self.limit);
        self.allowed = self.wanted.min(left).min(wanted);
        self.wanted = wanted;
    }
}

#[cfg(test)]
mod tests {
    use ids::{Dispatch, SessionId, StepId};
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[derive(Default)]
    struct Node {
        share: Share,
        capacity: u32,
        answers: Vec<Claim>,
    }

    /// A node asks the next other one, or uses the answers of both.
    fn step(nodes: &mut [Node; 3], me: usize) {
        let other = (me + 1 + nodes[me].answers.len()) % 3;
        let (node, capacity) = (NodeId(other as u64), nodes[other].capacity);
        // Other queues keep the workers of node 2 busy.
        let usable = if other == 2 { 0 } else { capacity };
        let claim = Claim { node, capacity, usable, claimed: nodes[other].share.claimed() };
        if other == me {
            let answers = std::mem::take(&mut nodes[me].answers);
            nodes[me].share.settle(claim, &answers);
        } else {
            nodes[me].answers.push(claim);
        }
    }

    #[test]
    fn nodes_that_take_turns_get_even_less_than_a_task() {
        let (mut nodes, mut turns) = (<[Node; 3]>::default(), 0);
        (nodes[0].capacity, nodes[1].capacity) = (10, 90);
        nodes.iter_mut().for_each(|node| node.share.set_limit(QueueLimit { tasks: 2, per_ms: 0 }));
        for turn in 0..100 {
            let now = Timestamp::from_millis(turn * TURN_MS);
            nodes.iter_mut().for_each(|node| node.share.take_turns(Some(now)));
            (0..45).for_each(|round| step(&mut nodes, round % 3));
            assert_eq!(nodes[0].share.allowed + nodes[1].share.allowed, 2);
            turns += nodes[0].share.allowed;
        }
        assert!((18..=22).contains(&turns), "{turns}");
    }

    #[test]
    fn nodes_use_the_whole_limit_and_never_more() {
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let (limit, mut nodes) = (random.random_range(0..8), <[Node; 3]>::default());
            let (per_ms, mut now, mut starts) = (random.random_range(0..2) * 100, Instant::now(), Vec::new());
            nodes.iter_mut().for_each(|node| node.share.set_limit(QueueLimit { tasks: limit, per_ms }));
            for number in 0..2_000 {
                let me = random.random_range(0..3);
                let task = TaskId {
                    session: SessionId::default(),
                    step: StepId::default(),
                    dispatch: Dispatch(number),
                };
                now += Duration::from_millis(1);
                nodes[me].share.expire(now);
                match random.random_range(0..20) {
                    0..2 => nodes[me].capacity = random.random_range(0..3) * 10,
                    2 => nodes[me].share.running.clear(),
                    3..10 if nodes[me].share.has_room() => {
                        nodes[me].share.start(task, now);
                        starts.push(number);
                    }
                    _ => step(&mut nodes, me),
                }
                let running: usize = nodes.iter().map(|node| node.share.running.len()).sum();
                assert!(running <= limit as usize, "seed {seed}: {running} tasks with a limit of {limit}");
            }
            let too_many = starts.windows(limit as usize + 1).find(|at| at[at.len() - 1] - at[0] < per_ms);
            assert_eq!(too_many, None, "seed {seed}: the limit is {limit} per {per_ms} ms");
            nodes[0].capacity = 10;
            for node in &mut nodes {
                node.share.running.clear();
                node.share.expire(now + Duration::from_millis(100));
            }
            (0..45).for_each(|turn| step(&mut nodes, turn % 3));
            assert_eq!(nodes[..2].iter().map(|node| node.share.allowed).sum::<u32>(), limit, "seed {seed}");
        }
    }
}
