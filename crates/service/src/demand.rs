//! How many workers each queue needs, for autoscalers.

use std::{cmp::Reverse, collections::BTreeMap};

use workers::{Listing, QueueKey};

/// Maximum number of queues that are reported. Tenants choose their names, and each one becomes a series.
const QUEUES_MAX: usize = 2_000;

/// The tasks and workers of a queue in the whole cluster.
#[derive(Default)]
struct Demand {
    /// Tasks that wait or run.
    tasks: u64,
    /// Workers that take tasks.
    workers: u64,
    /// The sum of their capacities.
    slots: u64,
}

impl Demand {
    fn desired_workers(&self, limit: Option<u32>) -> u64 {
        let tasks = limit.map_or(self.tasks, |limit| self.tasks.min(limit.into()));
        match self.slots {
            // Only the first worker can tell how many tasks one of them takes.
            0 => tasks.min(1),
            slots => tasks.saturating_mul(self.workers).div_ceil(slots),
        }
    }
}

/// For each queue with tasks or workers, how many workers like the connected ones could run all of its tasks at once,
/// as far as its limit allows. The largest numbers come first.
pub(crate) fn desired_workers(
    listings: impl IntoIterator<Item = Listing>,
    limits: &BTreeMap<QueueKey, u32>,
) -> Vec<(QueueKey, u64)> {
    let mut queues: BTreeMap<QueueKey, Demand> = BTreeMap::new();
    for listing in listings {
        for entry in listing.queues {
            let demand = queues.entry(QueueKey::new(entry.tenant, entry.queue)).or_default();
            demand.tasks += entry.waiting + entry.running;
        }
        for worker in listing.workers {
            for queue in worker.queues {
                let demand = queues.entry(QueueKey::new(worker.tenant.clone(), queue)).or_default();
                // A worker that is stopping has no capacity, which says nothing about its successors.
                demand.workers += u64::from(worker.capacity > 0);
                demand.slots += u64::from(worker.capacity);
            }
        }
    }
    let mut desired = Vec::new();
    for (key, demand) in queues {
        let workers = demand.desired_workers(limits.get(&key).copied());
        desired.push((key, workers));
    }
    desired.sort_by_key(|(_, workers)| Reverse(*workers));
    desired.truncate(QUEUES_MAX);
    desired
}

#[cfg(test)]
mod tests {
    use workers::{QueueEntry, WorkerEntry};

    use super::*;

    fn listing(waiting: u64, running: u64, capacities: &[u32]) -> Listing {
        let worker = |capacity: &u32| WorkerEntry {
            name: "w".into(),
            instance: String::new(),
            tenant: "t".into(),
            queues: vec!["q".into()],
            capacity: *capacity,
            busy: 0,
            silent_ms: 0,
            version: None,
        };
        let queue = QueueEntry {
            tenant: "t".into(),
            queue: "q".into(),
            version: String::new(),
            waiting,
            running,
            stranded: None,
        };
        Listing { workers: capacities.iter().map(worker).collect(), queues: vec![queue], shards: None }
    }

    #[test]
    fn desired_workers_follow_tasks_capacity_and_limit() {
        let key = QueueKey::new("t".into(), "q".into());
        for (listings, limit, expected) in [
            (vec![listing(0, 0, &[4])], None, 0),
            (vec![listing(1, 0, &[]), listing(0, 1, &[4]), listing(0, 1, &[])], None, 1),
            (vec![listing(10, 2, &[2]), listing(3, 6, &[6])], None, 6),
            (vec![listing(10, 2, &[4, 0, 0])], None, 3),
            (vec![listing(50, 0, &[4]), listing(50, 0, &[])], Some(9), 3),
            (vec![listing(50, 2, &[4])], Some(0), 0),
            (vec![listing(50, 0, &[])], None, 1),
            (vec![listing(50, 0, &[])], Some(0), 0),
        ] {
            let (limits, shown) =
                (limit.map(|limit| (key.clone(), limit)), format!("{listings:?} {limit:?}"));
            let desired = desired_workers(listings, &limits.into_iter().collect());
            assert_eq!(desired, [(key.clone(), expected)], "{shown}");
        }
    }
}
