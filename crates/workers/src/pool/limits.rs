//! Reads the limits of queues, and agrees with the other nodes on their [shares](super::shares).

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use hashbrown::HashMap;
use ids::NodeId;
use proto::peer::{self, Empty, answer, question};
use tokio::time::timeout;

use super::{Pool, shares::Claim};
use crate::{Matching, QueueKey, request::request};

/// Interval between two rounds. A change of a limit or of the workers takes two or three of them.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

impl Pool {
    /// What this node claims.
    pub(crate) fn claims(&self) -> peer::Claims {
        let limited: Vec<QueueKey> = self.registry.lock().shares.keys().cloned().collect();
        let matching = self.matching.get().and_then(Weak::upgrade);
        let backlog = |key: QueueKey| {
            let ranks = matching.as_ref()?.version_demand(&key)?.wanted.into_iter().collect();
            Some(peer::claims::Backlog { tenant: key.tenant, queue: key.queue, ranks })
        };
        let backlogs = limited.into_iter().filter_map(backlog).collect();
        let registry = self.registry.lock();
        let queues = registry.shares.iter().map(|(key, share)| peer::claims::Queue {
            tenant: key.tenant.clone(),
            queue: key.queue.clone(),
            capacity: registry.capacity(key),
            usable: registry.usable(key),
            claimed: share.claimed(),
        });
        let queues = queues.filter(|queue| queue.capacity > 0 || queue.claimed > 0).collect();
        peer::Claims { queues, backlogs, starting: self.started.elapsed() < self.timeouts.reconnect }
    }

    /// Applies the limits that this node's replica has. Keeps the previous ones if it cannot be read.
    pub(super) fn read_limits(&self, matching: &Matching) {
        let mut limited_at = self.limited_at.lock();
        if let Some((at, limits)) = matching.limits_after(*limited_at) {
            *limited_at = at;
            self.registry.lock().set_limits(limits);
        }
    }

    /// Leaves the limit of a queue to the versions for which tasks wait, or else to the newest. The share of a node
    /// with other versions would go unused.
    fn follow_demand(&self, matching: &Matching, key: &QueueKey, others: &[peer::claims::Backlog]) {
        let demand = matching.version_demand(key);
        let now = demand.as_ref().map(|demand| demand.now);
        let wanted = demand.map(|mut demand| {
            let others = others.iter().filter(|of| of.tenant == key.tenant && of.queue == key.queue);
            demand.wanted.extend(others.flat_map(|of| &of.ranks));
            if demand.wanted.is_empty() { [demand.newest].into() } else { demand.wanted }
        });
        let mut registry = self.registry.lock();
        if let Some(share) = registry.shares.get_mut(key) {
            share.take_turns(now.filter(|_| wanted.as_ref().is_some_and(|wanted| wanted.len() > 1)));
        }
        registry.set_wanted(key, wanted);
    }

    /// The claims of the other nodes by queue, and their backlogs. `None` unless all answer whose workers may still run
    /// tasks.
    async fn ask_others(
        &self,
        matching: &Matching,
    ) -> Option<(HashMap<QueueKey, Vec<Claim>>, Vec<peer::claims::Backlog>)> {
        let mut nodes = self.peers.nodes();
        let has_listened = self.started.elapsed() > self.timeouts.lease;
        nodes.retain(|node| *node != self.peers.me() && (!has_listened || matching.hears_from(*node)));
        let answers = nodes.iter().map(|node| request(&self.peers, *node, question::Body::Claims(Empty {})));
        let answers = join_all(answers).await;
        let mut claims: HashMap<QueueKey, Vec<Claim>> = HashMap::new();
        let mut all_backlogs = Vec::new();
        for (node, answer) in nodes.into_iter().zip(answers) {
            let Ok(answer::Body::Claims(peer::Claims { queues, backlogs, starting: false })) = answer else {
                return None;
            };
            all_backlogs.extend(backlogs);
            for (key, claim) in queues.into_iter().map(|queue| to_claim(node, queue)) {
                claims.entry(key).or_default().push(claim);
            }
        }
        Some((claims, all_backlogs))
    }
}

fn to_claim(node: NodeId, message: peer::claims::Queue) -> (QueueKey, Claim) {
    let peer::claims::Queue { tenant, queue, capacity, usable, claimed } = message;
    (QueueKey::new(tenant, queue), Claim { node, capacity, usable, claimed })
}

/// Keeps this node's shares up to date.
pub(crate) async fn share_limits(pool: Arc<Pool>, matching: Arc<Matching>) {
    let (mut raised, mut is_hurried) = (pool.region_shares.raised(), false);
    loop {
        // A node claims more in one round and uses it in the next. A larger share of the region waits for neither.
        is_hurried = !is_hurried && matches!(timeout(ROUND_INTERVAL, raised.changed()).await, Ok(Ok(())));
        pool.read_limits(&matching);
        let limited: Vec<QueueKey> = pool.registry.lock().shares.keys().cloned().collect();
        for key in &limited {
            pool.apply_region_share(key);
        }
        let own = pool.claims();
        if own.starting || own.queues.is_empty() {
            continue;
        }
        let Some((others, backlogs)) = pool.ask_others(&matching).await else { continue };
        for key in &limited {
            pool.follow_demand(&matching, key, &backlogs);
        }
        let mut registry = pool.registry.lock();
        for (key, claim) in own.queues.into_iter().map(|queue| to_claim(pool.peers.me(), queue)) {
            let Some(share) = registry.shares.get_mut(&key) else { continue };
            let before = share.allowed();
            share.settle(claim, others.get(&key).map_or(&[], Vec::as_slice));
            if share.allowed() != before {
                pool.changed.notify_one();
            }
        }
    }
}
