//! Adopts tasks that workers held before this node led, or still hold after a reconnect.

use std::{sync::Arc, time::Duration};

use consensus::Group;
use ids::{NodeId, ShardId};
use machine::{NodeKind, Read as _, Work};
use proto::peer::{self, Empty, answer, question};
use tokio::time::Instant;

use super::{Ended, Key, Matching, Placement, STEPS_PER_LOCK, Start, Unclaimed, keys_of};
use crate::{QueueKey, TaskId, redispatch, request::request};

impl Matching {
    /// Registers steps that an earlier leader may have assigned to workers.
    pub fn register_unclaimed(&self, group: &Group, pending: &[Work]) {
        let view = group.latest();
        let queue_of = |work: &Work| {
            let session = view.session(work.session)?;
            let definition = view.definition(session.definition)?;
            match &definition.nodes.get(usize::from(work.step.node))?.kind {
                NodeKind::Task { queue } => {
                    let version = session.version_for(queue).to_owned();
                    Some(Arc::new(QueueKey { tenant: session.tenant.clone(), queue: queue.clone(), version }))
                }
                _ => None,
            }
        };
        for page in pending.chunks(STEPS_PER_LOCK) {
            let queues: Vec<_> =
                page.iter().map(|work| (*work, queue_of(work).unwrap_or_default())).collect();
            let mut state = self.state.lock();
            for (work, queue) in queues {
                if !state.has_lease(work.into()) {
                    state
                        .unclaimed
                        .insert((work.session, work.step), Unclaimed { work, queue, is_lost: false });
                }
            }
        }
    }

    /// Adopts the tasks of a shard that workers still hold, and re-sends the others under new dispatches.
    pub async fn adopt(self: &Arc<Self>, group: &Group) {
        let lost = self.wait_for_claims(group.shard()).await;
        while !redispatch(group, &lost).await {}
        for page in lost.chunks(STEPS_PER_LOCK) {
            let mut state = self.state.lock();
            for work in page {
                state.unclaimed.remove(&(work.session, work.step));
            }
        }
    }

    /// Asks every node which tasks of a shard its workers hold, and waits for workers that may still reconnect.
    ///
    /// Returns the steps that no worker claimed. They stay tracked, so that nothing starts them under their old
    /// dispatches.
    async fn wait_for_claims(self: &Arc<Self>, shard: ShardId) -> Vec<Work> {
        let began = Instant::now();
        if keys_of(&self.state.lock().unclaimed, shard).next().is_none() {
            return Vec::new();
        }
        let waits = self.peers.nodes().into_iter().map(|node| async move {
            let response = request(&self.peers, node, question::Body::InHand(shard.0.into())).await;
            let Ok(answer::Body::InHand(held)) = response else { return self.timeouts.reconnect };
            let ids = held.tasks.iter().filter_map(TaskId::from_message);
            self.claim(ids, None, node, held.incarnation);
            self.timeouts.reconnect.saturating_sub(Duration::from_millis(held.uptime_ms))
        });
        let longest = futures_util::future::join_all(waits).await.into_iter().max().unwrap_or_default();
        tokio::time::sleep_until(began + longest).await;
        let keys: Vec<Key> = keys_of(&self.state.lock().unclaimed, shard).collect();
        let mut lost = Vec::new();
        for page in keys.chunks(STEPS_PER_LOCK) {
            let mut state = self.state.lock();
            for key in page {
                let Some(task) = state.unclaimed.get_mut(key) else { continue };
                task.is_lost = true;
                lost.push(task.work);
            }
        }
        lost
    }

    /// Leases tasks to the node whose workers hold them. Returns the tasks that the workers may keep.
    fn claim(
        self: &Arc<Self>,
        ids: impl Iterator<Item = TaskId>,
        tenant: Option<&str>,
        node: NodeId,
        incarnation: u64,
    ) -> Vec<TaskId> {
        let (mut kept, mut starts) = (Vec::new(), Vec::new());
        let mut state = self.state.lock();
        for id in ids {
            let key = (id.session, id.step);
            let is_own = |queue: &QueueKey| tenant.is_none_or(|tenant| tenant == queue.tenant);
            if let Some(task) = state.unclaimed.get(&key)
                && task.work.dispatch == id.dispatch
                && !task.is_lost
                && is_own(&task.queue)
                && let Some(engine) = state.engines.get(&id.session.shard()).cloned()
                && let Some(Unclaimed { work, queue, .. }) = state.unclaimed.remove(&key)
            {
                let lease = self.lease(&mut state, id, &queue, node);
                starts.push((engine, Start { work, placement: Placement::Adopted(lease) }));
                state.queues.entry(queue).or_default().nodes.entry(node).or_default().used += 1;
            }
            let Some(leased) = state.leased.get_mut(&key) else { continue };
            if leased.dispatch != id.dispatch || leased.is_lost || !is_own(&leased.queue) {
                continue;
            }
            let (before, queue) = (leased.node, Arc::clone(&leased.queue));
            (leased.node, leased.incarnation, leased.lost_at) = (node, incarnation, None);
            if before != node && !leased.is_released {
                let nodes = &mut state.queues.entry(queue).or_default().nodes;
                let from = nodes.entry(before).or_default();
                from.used = from.used.saturating_sub(1);
                nodes.entry(node).or_default().used += 1;
            }
            kept.push(id);
        }
        drop(state);
        for (engine, start) in starts {
            // Fails if the engine has stopped; the next leader asks again.
            let _ = engine.send(start);
        }
        kept
    }

    fn leads(&self, tasks: &peer::Tasks) -> bool {
        let state = self.state.lock();
        let mut ids = tasks.tasks.iter().filter_map(TaskId::from_message);
        ids.all(|id| state.engines.contains_key(&id.session.shard()))
    }

    /// Handles the list of tasks that reconnected workers hold.
    pub(crate) fn present(self: &Arc<Self>, tasks: &peer::Tasks) -> answer::Body {
        if !self.leads(tasks) {
            return answer::Body::NotLeader(Empty {});
        }
        let ids = tasks.tasks.iter().filter_map(TaskId::from_message);
        let kept = self.claim(ids, Some(&tasks.tenant), NodeId(tasks.node), tasks.incarnation);
        let state = self.state.lock();
        let queue = |id: &TaskId| Some(state.leased.get(&(id.session, id.step))?.queue.queue.clone());
        let queues = kept.iter().map(|id| queue(id).unwrap_or_default()).collect();
        let tasks = kept.into_iter().map(TaskId::message).collect();
        answer::Body::Kept(peer::Tasks { tasks, queues, ..peer::Tasks::default() })
    }

    /// Handles the list of tasks that a node's workers have lost.
    pub(crate) fn lost(&self, tasks: &peer::Tasks) -> answer::Body {
        if !self.leads(tasks) {
            return answer::Body::NotLeader(Empty {});
        }
        let mut state = self.state.lock();
        for id in tasks.tasks.iter().filter_map(TaskId::from_message) {
            let leased = state.leased.get_mut(&(id.session, id.step));
            let leased = leased.filter(|task| task.dispatch == id.dispatch && task.node.0 == tasks.node);
            if let Some(leased) = leased {
                leased.end(if tasks.handed_back { Ended::HandedBack } else { Ended::Lost });
            }
        }
        answer::Body::Done(Empty {})
    }
}

#[cfg(test)]
mod tests {
    use ids::Dispatch;
    use proto::api::TaskWait;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{
        Lease, TaskResult,
        fixture::{self, Fixture},
    };

    /// Starts a task, and lets a worker claim it.
    async fn adopted_task(fixture: &Fixture, unique: u128) -> (Work, Lease) {
        let (group, matching) = (fixture.group(), &fixture.workers.matching);
        let work = fixture.start_task(unique).await;
        let (engine, mut starts) = mpsc::unbounded_channel();
        matching.register_unclaimed(group, &[work]);
        matching.start_leading(group.shard(), engine);
        matching.claim([work.into()].into_iter(), None, group.node(), 1);
        let Placement::Adopted(lease) = starts.try_recv().unwrap().placement else {
            panic!("the task went to another worker");
        };
        (work, lease)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn lost_workers_do_not_count_against_the_next_attempt() {
        let fixture = Fixture::start().await;
        let matching = &fixture.workers.matching;
        for (unique, times_out) in [(1, false), (2, true)] {
            let (work, lease) = adopted_task(&fixture, unique).await;
            let lose_worker = || matching.record_loss(&work);
            assert_eq!([lose_worker(), lose_worker()], [false, false]);
            if times_out {
                lease.revoke();
            } else {
                assert!(matching.waiting_job(lease.id, "test").is_some());
            }
            let fails_attempt = [lose_worker(), lose_worker(), lose_worker()];
            assert_eq!(fails_attempt, [false, false, true], "times out: {times_out}");
        }
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_unclaimed_task_stays_tracked_until_its_dispatch_is_raised() {
        let fixture = Fixture::start().await;
        let (group, matching) = (fixture.group(), &fixture.workers.matching);
        let work = fixture.start_task(1).await;
        let (engine, _starts) = mpsc::unbounded_channel();
        matching.register_unclaimed(group, &[work]);
        matching.start_leading(group.shard(), engine);
        let listed: Vec<_> = matching.list(None).iter().map(|queue| (queue.waiting, queue.running)).collect();
        assert_eq!(listed, [(1, 0)]);
        assert_eq!(matching.wait_for_claims(group.shard()).await, [work]);
        assert!(matching.is_tracked(&work));
        assert_eq!(matching.claim([work.into()].into_iter(), None, group.node(), 1), [], "too late");

        matching.adopt(group).await;
        assert_eq!(group.latest().step(work.session, work.step).unwrap().dispatch, Dispatch(2));
        assert!(!matching.is_tracked(&work));
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lease_ends_if_no_worker_returns_to_its_restarted_node() {
        let fixture = Fixture::start().await;
        let matching = &fixture.workers.matching;
        let (_, mut lease) = adopted_task(&fixture, 1).await;
        let node = NodeId(99);
        assert_eq!(matching.claim([lease.id].into_iter(), None, node, 1), [lease.id]);
        for incarnation in [1, 2] {
            matching.announced(peer::Announce { node: node.0, incarnation, queues: Vec::new() });
        }
        let ended = tokio::time::timeout(fixture::TIMEOUT, lease.ended()).await.unwrap();
        assert!(matches!(ended, Ended::Lost), "{ended:?}");
        assert!(matching.state.lock().deadlines.is_empty(), "no further sweep searches the leases");
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_listing_follows_the_tasks_that_wait_and_run() {
        let fixture = Fixture::start().await;
        let (matching, (queue, rank)) = (&fixture.workers.matching, fixture::queue());
        let listed = || -> Vec<_> {
            let queues = matching.list(None).into_iter();
            queues.map(|queue| (queue.waiting, queue.running, queue.stranded)).collect()
        };
        let (running, lease) = adopted_task(&fixture, 1).await;
        assert_eq!(listed(), [(0, 1, None)]);
        let waiting = fixture.start_task(2).await;
        assert!(matching.reserve_or_enqueue(&queue, waiting, &rank).is_none());
        assert_eq!(listed(), [(1, 1, Some([waiting.session.to_string()].into()))]);
        assert_eq!(matching.stranded(), 1);
        let has_started = |work: Work| -> Vec<bool> {
            matching.running(work.session).iter().map(|step| step.started_at.is_some()).collect()
        };
        assert_eq!([running, waiting].map(has_started), [[true], [false]]);
        matching.recall(waiting.session, waiting.step);
        drop(lease);
        assert_eq!((listed(), matching.stranded()), (Vec::new(), 0));
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lost_task_cannot_be_claimed() {
        let fixture = Fixture::start().await;
        let (node, matching) = (fixture.group().node(), &fixture.workers.matching);
        let (_, lease) = adopted_task(&fixture, 1).await;
        let claim = || matching.claim([lease.id].into_iter(), None, node, 1);
        assert_eq!(claim(), [lease.id]);
        matching.lost(&peer::Tasks { tasks: vec![lease.id.message()], node: node.0, ..Default::default() });
        assert_eq!(claim(), []);
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_result_that_overtakes_the_adoption_ends_the_lease() {
        let fixture = Fixture::start().await;
        let (group, matching) = (fixture.group(), &fixture.workers.matching);
        let too_long = TaskWait { name: "n".repeat(999), signal: "s".into(), for_ms: 0 };
        for (unique, result, is_valid) in
            [(1, TaskResult::Output("1".into()), true), (2, TaskResult::Waits(too_long), false)]
        {
            let (work, mut lease) = adopted_task(&fixture, unique).await;
            // The result had found no job before the claim.
            let accepted = Box::pin(matching.finish_without_job(group, lease.id, "test", result)).await;
            assert_eq!(accepted, Some(is_valid));
            let ended = lease.ended.try_recv().expect("the lease has ended");
            assert!(
                matches!((&ended, is_valid), (Ended::Resolved, true) | (Ended::HandedBack, false)),
                "{ended:?}"
            );
            drop(lease);
            assert!(!matching.is_tracked(&work));
        }
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_adopted_task_holds_a_slot_until_its_lease_is_dropped() {
        let fixture = Fixture::start().await;
        let matching = &fixture.workers.matching;
        let (Work { session, step, .. }, lease) = adopted_task(&fixture, 1).await;
        let used = || -> u32 {
            let state = matching.state.lock();
            state.queues.values().flat_map(|queue| queue.nodes.values()).map(|slots| slots.used).sum()
        };
        matching.recall(session, step);
        assert_eq!(used(), 1);
        drop(lease);
        assert_eq!(used(), 0);
        fixture.stop().await;
    }
}
