//! Tests of the engine's tasks.

use futures_util::FutureExt as _;
use tokio::task::coop::unconstrained;
use workers::{Connection, Hello, TaskResult, ToWorker};

use super::*;
use crate::fixture::{Fixture, TIMEOUT, until};

/// An engine that gets no effects, as after an overflow.
fn runner(fixture: &Fixture) -> (Runner, mpsc::UnboundedReceiver<Start>) {
    let (engine, starts) = mpsc::unbounded_channel();
    fixture.context.services.workers.matching.start_leading(fixture.group().shard(), engine);
    let context = Arc::clone(&fixture.context);
    (Runner { context, tasks: Tasks::default(), serial: 0.into(), draining: Arc::default() }, starts)
}

/// Starts a task while no worker is free.
async fn queued_task(fixture: &Fixture, runner: &Runner, unique: u128) -> Work {
    let work = fixture.start_task(unique).await;
    runner.start_work(work, None);
    until("its job to end", || !runner.tasks.lock().contains_key(&(work.session, work.step))).await;
    work
}

struct Worker(Connection, mpsc::Receiver<ToWorker>);

impl Worker {
    fn connect(fixture: &Fixture, capacity: u32) -> Self {
        let (tenant, name, instance) = ("test".into(), "worker".into(), "instance-1".into());
        let hello = Hello {
            tenant,
            name,
            instance,
            queues: vec!["q".into()],
            capacity,
            tasks: Vec::new(),
            version: None,
        };
        let (connection, messages) = fixture.context.services.workers.pool().connect(hello).unwrap();
        Self(connection, messages)
    }

    async fn next(&mut self) -> (&'static str, TaskId) {
        match tokio::time::timeout(TIMEOUT, self.1.recv()).await.expect("a message in time").unwrap() {
            ToWorker::Task(task) => ("task", task.id),
            ToWorker::Recorded(id) => ("recorded", id),
            ToWorker::Revoked(id) => ("revoked", id),
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Connects, and takes the task that is queued.
    async fn with_task(
        fixture: &Fixture,
        runner: &Runner,
        starts: &mut mpsc::UnboundedReceiver<Start>,
    ) -> Self {
        let mut worker = Self::connect(fixture, 1);
        let Start { work, placement } = starts.recv().await.unwrap();
        runner.start_work(work, Some(placement));
        assert_eq!(worker.next().await, ("task", work.into()));
        worker
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_overflow_each_pending_task_starts_once() {
    let fixture = Fixture::start().await;
    let (runner, mut starts) = runner(&fixture);
    let (queued, missed) = (queued_task(&fixture, &runner, 1).await, fixture.start_task(2).await);
    let mut worker = Worker::connect(&fixture, 3);
    until("the queued task to get a slot", || !starts.is_empty()).await;

    let jobs_before = runner.serial.load(Ordering::Relaxed);
    runner.catch_up(vec![queued, missed], &mut starts);
    assert_eq!((runner.serial.load(Ordering::Relaxed) - jobs_before, starts.len()), (2, 0));
    let mut received = [worker.next().await, worker.next().await];
    received.sort();
    assert_eq!(received, [("task", queued.into()), ("task", missed.into())]);
    stop_all(&runner.tasks);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_overflow_canceled_tasks_are_recalled() {
    let fixture = Fixture::start().await;
    let (runner, mut starts) = runner(&fixture);
    let assigned = queued_task(&fixture, &runner, 1).await;
    let mut worker = Worker::with_task(&fixture, &runner, &mut starts).await;
    let (needed, queued) = (queued_task(&fixture, &runner, 2).await, queued_task(&fixture, &runner, 3).await);
    fixture.cancel(assigned).await;
    fixture.cancel(queued).await;

    runner.catch_up(vec![needed], &mut starts);
    assert!(!fixture.context.services.workers.matching.is_tracked(&queued));
    assert_eq!(worker.next().await, ("revoked", assigned.into()));
    stop_all(&runner.tasks);
    fixture.stop().await;
}

// On one thread, the job cannot confirm the result before the engine catches up.
#[tokio::test]
async fn after_an_overflow_a_reported_result_is_not_recalled() {
    let fixture = Fixture::start().await;
    let (runner, mut starts) = runner(&fixture);
    let work = queued_task(&fixture, &runner, 1).await;
    let mut worker = Worker::with_task(&fixture, &runner, &mut starts).await;

    worker.0.finished(work.into(), TaskResult::Output("1".into()));
    runner.catch_up(Vec::new(), &mut starts);
    assert_eq!(worker.next().await, ("recorded", work.into()));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_jobs_that_run_on_this_node_are_counted() {
    let fixture = Fixture::start().await;
    let (runner, _starts) = runner(&fixture);
    let (own, external) = (fixture.start_task(1).await, fixture.start_task(2).await);
    // The jobs cannot end while these are held.
    let mut permits = Vec::new();
    while let Some(permit) = unconstrained(fixture.context.permits.acquire(&"a")).now_or_never() {
        permits.push(permit);
    }
    for work in [Work { external: false, ..own }, external, Work { external: false, ..own }] {
        runner.start_work(work, None);
    }
    assert_eq!(fixture.context.running_count(), 1);
    runner.recall(own.session, own.step);
    assert_eq!(fixture.context.running_count(), 0);
    stop_all(&runner.tasks);
    drop(permits);
    fixture.stop().await;
}
