//! Tests of the registry.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use bytes::Bytes;
use ids::{Dispatch, RegionId, SessionId, StepId};

use super::{super::shares::Claim, *};

const NEVER: Duration = Duration::from_secs(3_600);

fn hello(instance: &str, capacity: u32, tasks: Vec<TaskId>) -> Hello {
    Hello {
        version: None,
        tenant: "t".into(),
        name: instance.into(),
        instance: instance.to_owned(),
        queues: vec!["a".to_owned(), "b".to_owned()],
        capacity,
        tasks,
    }
}

fn queue(name: &str) -> Arc<QueueKey> {
    Arc::new(QueueKey::new("t".to_owned(), name.to_owned()))
}

fn task(number: u64) -> TaskId {
    let session = SessionId::new(RegionId(1), ShardId(2), number.into());
    TaskId { session, step: StepId::default(), dispatch: Dispatch(1) }
}

fn assignment(number: u64, queue_name: &str) -> Box<Assignment> {
    Box::new(Assignment {
        id: task(number),
        queue: queue(queue_name),
        path: "step".to_owned(),
        attempt: 1,
        input: Bytes::new(),
        timeout_ms: 1_000,
        traceparent: String::new(),
        resources: None,
        is_trial: false,
        renewal: None,
        idempotency_key: String::new(),
        saved: Vec::new(),
        journal: None,
    })
}

#[test]
fn tasks_go_round_robin_and_free_slots_to_waiting_leaders() {
    let mut registry = Registry::default();
    let Added { worker: first, messages: _kept, .. } = registry.add(hello("first", 1, vec![])).unwrap();
    let _second = registry.add(hello("second", 1, vec![])).unwrap();
    let took = [registry.assign(assignment(1, "a")), registry.assign(assignment(2, "b"))];
    assert_eq!(took, [Some("first".into()), Some("second".into())]);
    assert_eq!(registry.assign(assignment(3, "a")), None, "no worker has a free slot");
    registry.notify_when_free(NodeId(7), &queue("b"));
    assert!(registry.has(first, task(1)) && !registry.has(first, task(2)));
    let (tenant, freed) = registry.finish(first, task(1)).unwrap();
    assert_eq!((&*tenant, freed), ("t", Some((NodeId(7), queue("b")))));
    assert!(registry.finish(first, task(1)).is_none(), "reported once");
    assert_eq!(registry.assign(assignment(3, "a")).as_deref(), Some("first"));
    assert!(registry.remove_task(task(1), ToWorker::Recorded(task(1))).is_none(), "its slot is free");
    assert_eq!(registry.assign(assignment(4, "a")), None);
}

#[test]
fn reconnected_workers_keep_their_tasks_and_silent_ones_lose_them() {
    let mut registry = Registry::default();
    let before = registry.add(hello("w", 2, vec![])).unwrap();
    registry.assign(assignment(1, "a"));
    registry.remove(before.worker, false);
    assert!(registry.take_lost(NEVER).is_empty(), "it may reconnect");
    let again = registry.add(hello("w", 2, vec![task(1), task(9)])).unwrap();
    assert_eq!(again.tasks[&ShardId(2)], [task(1), task(9)]);
    assert_eq!(registry.assign(assignment(2, "a")), None, "both slots are taken");
    assert!(registry.take_lost(Duration::ZERO).is_empty());

    assert_eq!(registry.remove_silent(NEVER), Vec::<String>::new());
    assert_eq!(registry.remove_silent(Duration::ZERO), ["w"]);
    let mut lost: Vec<TaskId> = registry.take_lost(NEVER).into_values().flatten().collect();
    lost.sort();
    assert_eq!(lost, [task(1), task(9)]);
    assert!(registry.take_lost(NEVER).is_empty(), "they are being reported");
    registry.reported(vec![task(1)], true);
    registry.reported(vec![task(9)], false);
    assert!(!registry.has_any(&[task(1)]));
    assert_eq!(registry.take_lost(NEVER).into_values().flatten().collect::<Vec<_>>(), [task(9)]);
}

/// A stopping node sends its workers to other nodes, and may still be asked for their tasks.
#[test]
fn tasks_of_disconnected_workers_are_not_listed() {
    let mut registry = Registry::default();
    let before = registry.add(hello("w", 2, vec![])).unwrap();
    registry.assign(assignment(1, "a"));
    let shard = u32::from(task(1).session.shard().0);
    assert_eq!(registry.of_shard(shard).collect::<Vec<_>>(), [task(1)]);
    assert_eq!(registry.last_orphaned(shard), None);
    registry.remove(before.worker, false);
    assert_eq!(registry.of_shard(shard).count(), 0);
    assert!(registry.last_orphaned(shard).is_some(), "it may reconnect, here or elsewhere");
    let _again = registry.add(hello("w", 2, vec![task(1)])).unwrap();
    assert_eq!((registry.of_shard(shard).count(), registry.last_orphaned(shard)), (1, None));
}

#[test]
fn the_leader_decides_about_tasks_that_come_back_while_their_loss_is_reported() {
    let mut registry = Registry::default();
    let before = registry.add(hello("w", 1, vec![])).unwrap();
    registry.assign(assignment(1, "a"));
    registry.remove(before.worker, true);
    assert_eq!(registry.take_lost(NEVER).len(), 1);
    let mut again = registry.add(hello("w", 1, vec![task(1)])).unwrap();
    registry.notify_when_free(NodeId(3), &queue("a"));
    assert_eq!(registry.reported(vec![task(1)], true), [task(1)]);
    assert!(registry.has(again.worker, task(1)) && again.messages.is_empty());
    assert_eq!(registry.remove_task(task(1), ToWorker::Revoked(task(1))), Some((NodeId(3), queue("a"))));
    assert!(matches!(again.messages.try_recv(), Ok(ToWorker::Revoked(id)) if id == task(1)));
    assert_eq!(registry.assign(assignment(2, "a")).as_deref(), Some("w"));
    registry.leave();
    assert!(registry.add(hello("late", 1, vec![])).is_none());
}

#[test]
fn a_limit_counts_the_tasks_that_workers_bring_and_take_away() {
    let mut registry = Registry::default();
    registry.set_limits([(QueueKey::clone(&queue("a")), QueueLimit { tasks: 2, per_ms: 0 })].into());
    let own = Claim { node: NodeId(1), capacity: 9, usable: 9, claimed: 0 };
    (0..2).for_each(|_| registry.shares.values_mut().for_each(|share| share.settle(own, &[])));
    let moved = registry.add(hello("moved", 9, vec![task(1), task(2)])).unwrap();
    assert_eq!(registry.assign(assignment(3, "a")), None, "both may be of this queue");
    registry.set_queue(task(1), "a");
    registry.set_queue(task(2), "b");
    assert_eq!(registry.usable(&queue("a")), 8);
    assert!(registry.assign(assignment(3, "a")).is_some() && registry.assign(assignment(4, "a")).is_none());

    let _other = registry.add(hello("other", 9, vec![])).unwrap();
    registry.remove(moved.worker, false);
    registry.reported(vec![task(1), task(2), task(3)], true);
    assert_eq!(registry.assign(assignment(4, "a")), None, "they may run on at another node");
}

#[tokio::test(start_paused = true)]
async fn a_rate_outlasts_a_pause_and_goes_to_all_waiting_leaders() {
    let mut registry = Registry::default();
    let limit = |registry: &mut Registry, tasks, per_ms| {
        registry.set_limits([(QueueKey::clone(&queue("a")), QueueLimit { tasks, per_ms })].into());
        let own = Claim { node: NodeId(1), capacity: 9, usable: 9, claimed: 0 };
        (0..2).for_each(|_| registry.shares.values_mut().for_each(|share| share.settle(own, &[])));
        assert_eq!(registry.expire_starts(), []);
    };
    limit(&mut registry, 3, 1_000);
    let added = registry.add(hello("w", 9, vec![])).unwrap();
    for number in 0..3 {
        registry.assign(assignment(number, "a")).unwrap();
        registry.finish(added.worker, task(number)).unwrap();
    }
    let rate_room = |registry: &Registry| registry.shares[queue("a").as_ref()].rate_room();
    assert_eq!(rate_room(&registry), Some(0));
    registry.assign(assignment(9, "b")).unwrap();
    assert_eq!(registry.usable(&queue("a")), 8, "tasks that have ended hold no slots");
    limit(&mut registry, 0, 0);
    assert_eq!(rate_room(&registry), None, "it is paused");
    limit(&mut registry, 5, 1_000);
    assert_eq!(rate_room(&registry), Some(2));
    limit(&mut registry, 3, 1_000);
    assert_eq!(registry.assign(assignment(3, "a")), None);
    registry.notify_when_free(NodeId(2), &queue("a"));
    registry.notify_when_free(NodeId(1), &queue("a"));
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(registry.expire_starts(), [((NodeId(2), queue("a")), 2), ((NodeId(1), queue("a")), 1)]);
}

#[test]
fn a_worker_that_does_not_read_gets_no_further_large_tasks() {
    let mut registry = Registry::default();
    let mut added = registry.add(hello("w", 100, vec![])).unwrap();
    let input = Bytes::from(vec![0; crate::unsent::WORKER_BYTES_MAX / 4]);
    let large = |number| Box::new(Assignment { input: input.clone(), ..*assignment(number, "a") });
    assert_eq!((0..5).filter_map(|number| registry.assign(large(number))).count(), 4);
    assert!(registry.assign(assignment(5, "a")).is_some(), "a small task needs no room");
    drop(added.messages.try_recv().unwrap());
    assert!(registry.assign(large(4)).is_some());
}

#[test]
fn an_assignment_does_not_visit_workers_that_stay_busy() {
    let mut registry = Registry::default();
    let added: Vec<Added> =
        (0..100).map(|number| registry.add(hello(&number.to_string(), 1, vec![])).unwrap()).collect();
    assert_eq!((0..101).filter_map(|number| registry.assign(assignment(number, "a"))).count(), 100);
    let candidates = |registry: &Registry| registry.queues[&queue("a")].candidates.len();
    assert_eq!(candidates(&registry), 0);
    registry.finish(added[40].worker, task(40)).unwrap();
    registry.set_capacity(added[70].worker, 2);
    assert_eq!(candidates(&registry), 2);
    let took = [101, 102, 103].map(|number| registry.assign(assignment(number, "a")));
    assert_eq!(took, [Some("40".into()), Some("70".into()), None]);
}

#[test]
fn only_the_tasks_of_a_worker_that_has_left_are_searched_for_losses() {
    let mut registry = Registry::default();
    let left = registry.add(hello("left", 3, vec![task(1), task(2), task(3)])).unwrap();
    let stays = registry.add(hello("stays", 3, vec![task(3), task(4)])).unwrap();
    registry.remove_task(task(2), ToWorker::Revoked(task(2)));
    assert_eq!(registry.workers[&left.worker].tasks.len(), 1);
    registry.remove(left.worker, true);
    assert_eq!(registry.orphans, BTreeSet::from([task(1)]));
    registry.reported(vec![task(1)], true);
    assert!(registry.orphans.is_empty());

    let again = registry.add(hello("stays", 3, vec![task(3)])).unwrap();
    assert_eq!(registry.orphans, BTreeSet::from([task(4)]));
    registry.remove(stays.worker, false);
    assert_eq!((registry.len(), registry.instances.len()), (1, 1), "the old connection ends late");
    registry.remove(again.worker, false);
    assert!(registry.queues.is_empty() && registry.instances.is_empty());
}

#[test]
fn pinned_tasks_go_to_their_version_and_others_to_the_newest_once_they_are_pinned() {
    let mut registry = Registry::default();
    let mut add = |name: &str, rank: u64| {
        let version =
            (rank > 0).then(|| crate::Version { name: name.into(), ranks: [("a".into(), rank)].into() });
        registry.add(Hello { version, ..hello(name, 2, vec![]) }).unwrap()
    };
    let (mut new, mut old, _plain) = (add("new", 2), add("old", 1), add("plain", 0));
    let line = |version: &str| Arc::new(QueueKey { version: version.into(), ..QueueKey::clone(&queue("a")) });
    let assign = |registry: &mut Registry, number, version: &str| {
        registry.assign(Box::new(Assignment { queue: line(version), ..*assignment(number, "a") }))
    };
    let took = [(1, ""), (2, "old"), (3, ""), (4, ""), (5, "gone")]
        .map(|(number, version)| assign(&mut registry, number, version));
    assert_eq!(took, [Some("new".into()), Some("old".into()), Some("new".into()), None, None]);
    assert!(
        old.messages.try_recv().is_ok() && new.messages.try_recv().is_err() && registry.unpinned.len() == 2
    );

    registry.notify_when_free(NodeId(7), &line(""));
    assert_eq!(registry.finish(old.worker, task(2)).unwrap().1, None, "that slot is of no use to the leader");
    assert_eq!(registry.hand_back(new.worker, task(3)), Some((NodeId(7), line(""))));
    assert!(registry.take_lost(NEVER).keys().map(|loss| loss.handed_back).eq([true]));

    registry.set_wanted(&queue("a"), Some([1].into()));
    assert_eq!(registry.usable(&queue("a")), 2, "a limit is left to the version for which tasks wait");
    registry.retire(new.worker);
    assert_eq!(assign(&mut registry, 6, "").as_deref(), Some("old"));
    registry.remove(old.worker, false);
    assert_eq!(assign(&mut registry, 7, "").as_deref(), Some("plain"));
}
