//! Task: assigns the work to a worker outside the cluster and waits for the outcome.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ids::{ScopeId, Timestamp, TraceContext};
use machine::{Failure, FailureClass, Node, NodeKind, Read as _, ScopeKind, ScopeRow, Work};
use proto::api::{Awaited, awaited::Event};
use workers::{
    Assignment, Ended, Lease, OfferResult, QueueKey, Rank, Slot, TaskId, TaskResult,
    conversation::add_exchange, resolution, short_text, trials::is_trial, until_durable,
};
use workflow::{Resources, Spec, Task};

use super::{TaskInfo, waits};
use crate::{
    job::Job,
    outcome::{Plan, check_value_len, completed, failed},
};

/// If the task is a tool with `reuse`: the output of an earlier call with the same arguments.
pub(super) fn reuse_call(job: &Job) -> Result<Option<Plan>, Failure> {
    let Work { session, step, .. } = job.work;
    // Most tasks are in the root scope, which is no call.
    if step.scope == ScopeId(0) {
        return Ok(None);
    }
    let output = job.read(|rows| {
        let Some(ScopeRow { parent: Some(parent), block, kind: ScopeKind::Call { place, .. }, .. }) =
            rows.view.scope(session, step.scope)
        else {
            return Ok(None);
        };
        let spec = job.context.services.specs.get(rows.definition, parent.node);
        let Ok(Spec { task: Task::Agent(agent), .. }) = spec.as_deref() else { return Ok(None) };
        let name = rows.values.tool(parent, block);
        let reuses = agent.tools.iter().any(|tool| tool.reuse && tool.name == name);
        if reuses { rows.values.output_of_same_call(parent, block, place) } else { Ok(None) }
    });
    let Some(output) = output? else { return Ok(Some(Plan::Gone)) };
    Ok(output.map(completed).transpose()?.map(Plan::Resolved))
}

/// The work as a worker receives it, and what decides when one does.
pub(super) fn assignment(
    job: &Job,
    node: &Node,
    input: Bytes,
    task: Option<TaskInfo>,
    trace: TraceContext,
    resources: Option<Resources>,
) -> Result<Option<(Box<Assignment>, Rank)>, Failure> {
    check_value_len("the input", input.len())?;
    let (
        NodeKind::Task { queue },
        Some(TaskInfo {
            tenant, path, idempotency_key, journal, rank, version, is_tried, turn_failed, ..
        }),
    ) = (&node.kind, task)
    else {
        return Ok(None);
    };
    let queue = Arc::new(QueueKey { tenant, queue: queue.clone(), version });
    let Work { step, attempt, dispatch, .. } = job.work;
    let id = TaskId::from(job.work);
    let (timeout_ms, traceparent) = (node.timeout_ms, short_text(trace.of_step(step, dispatch)));
    let (attempt, saved, renewal) = (attempt.0, journal.results, journal.renewal.map(|(seq, _)| seq.0));
    // Under the old key, a worker would take the history from its cache.
    let key =
        || turn_failed.map_or_else(|| id.journal_key(), |seq| format!("{}/{}", id.journal_key(), seq.0));
    let journal = journal.position.map(|position| proto::api::Journal { key: key(), ..position });
    let resources = resources
        .map(|Resources { memory_bytes, millicpus }| proto::api::Resources { memory_bytes, millicpus });
    let assignment = Assignment {
        id,
        queue,
        path,
        idempotency_key,
        attempt,
        input,
        timeout_ms,
        traceparent,
        saved,
        journal,
        renewal,
        resources,
        is_trial: is_tried,
    };
    Ok(Some((Box::new(assignment), rank)))
}

/// Assigns the work to a free worker. If none is free, the work waits in its queue and this job ends.
pub(crate) async fn assign(job: &Job, slot: Option<Slot>, assignment: Box<Assignment>, rank: Rank) {
    let matching = &job.context.services.workers.matching;
    let (slot, is_pinned) =
        (slot.filter(|slot| slot.is_for(&assignment.queue)), assignment.queue.is_pinned());
    let slot = slot.or_else(|| matching.reserve_or_enqueue(&assignment.queue, job.work, &rank));
    let Some(slot) = slot else { return catch_up_in_line(job, is_pinned) };
    let (started_at, timeout_ms) = (job.context.services.clock.wall(), assignment.timeout_ms);
    let offered = matching.assign(slot, assignment, (job.work, &rank)).await;
    job.release();
    match offered {
        OfferResult::Accepted(lease) => await_outcome(job, lease, started_at, timeout_ms).await,
        OfferResult::Declined => catch_up_in_line(job, is_pinned),
        OfferResult::Unknown(_lease) => job.redispatch().await,
    }
}

/// Catches up with a recall or a move that came after the plan was made, but before the step was queued.
fn catch_up_in_line(job: &Job, is_pinned: bool) {
    let matching = &job.context.services.workers.matching;
    if job.is_gone() {
        matching.forget(job.work.into());
    } else if is_pinned {
        matching.follow_move(&job.context.group, job.work.session);
    }
}

/// Waits for the outcome of a task that a worker has.
pub(crate) async fn await_outcome(job: &Job, mut lease: Lease, started_at: Timestamp, timeout_ms: u64) {
    let ended = match timeout_ms {
        0 => Ok(lease.ended().await),
        _ => tokio::time::timeout(Duration::from_millis(timeout_ms), lease.ended()).await,
    };
    let transient =
        |code: &str, message: String| failed(Failure::new(FailureClass::Transient, code, message));
    match ended {
        Ok(Ended::Finished(delivery)) => {
            let accepted = match (resolution(&delivery.result), &delivery.result) {
                (_, TaskResult::Waits(wait)) if is_trial(&job.context.group, job.work.session) => {
                    let event = (!wait.signal.is_empty()).then(|| Event::Signal(wait.signal.clone()));
                    let awaited = [Awaited { name: wait.name.clone(), for_ms: wait.for_ms, event }];
                    Box::pin(waits::wait_for_any(job, started_at, &awaited)).await
                }
                (Some(resolution), _) => {
                    match add_exchange(&job.context.group, job.work.session, job.work.step, resolution) {
                        Some(resolution) => job.propose(started_at, resolution, None).await,
                        // The result is delivered again, and then needs no job.
                        None => None,
                    }
                }
                (None, TaskResult::WaitsForAny(any)) => {
                    Box::pin(waits::wait_for_any(job, started_at, &any.waits)).await
                }
                (None, _) => None,
            };
            // Until then, the worker must not forget the result.
            let is_durable = until_durable(&job.context.group, job.work.session).await;
            if let Some(accepted) = accepted.filter(|_| is_durable) {
                delivery.confirm(accepted);
            }
        }
        Ok(Ended::Lost) if job.context.services.workers.matching.record_loss(&job.work) => {
            let message = "too many workers were lost while running the step".to_owned();
            job.propose(started_at, transient("worker_lost", message), None).await;
        }
        Ok(Ended::Lost | Ended::HandedBack) => job.redispatch().await,
        Ok(Ended::Resolved) => {}
        Err(_) => {
            lease.revoke();
            let message = format!("timed out after {timeout_ms} ms");
            job.propose(started_at, transient("timeout", message), None).await;
        }
    }
}

/// Timeout of one attempt of the step in milliseconds; 0 for none.
pub(crate) fn timeout_ms(job: &Job) -> u64 {
    let view = job.context.group.latest();
    let session = view.session(job.work.session);
    let definition = session.and_then(|session| view.definition(session.definition));
    definition.map_or(0, |definition| definition.nodes[usize::from(job.work.step.node)].timeout_ms)
}

#[cfg(test)]
mod tests {
    use ids::Dispatch;
    use proto::peer::{self, question};
    use tokio::sync::mpsc;
    use workers::Placement;

    use super::*;
    use crate::{
        fixture::{Fixture, TIMEOUT},
        steps, work,
    };

    /// Starts a task, and lets a worker claim it. Returns its job, its lease and the claim.
    async fn adopted_task(fixture: &Fixture) -> (Job, Lease, peer::Tasks) {
        let (group, workers) = (fixture.group(), &fixture.context.services.workers);
        let work = fixture.start_task(1).await;
        let (engine, mut starts) = mpsc::unbounded_channel();
        workers.matching.register_unclaimed(group, &[work]);
        workers.matching.start_leading(group.shard(), engine);
        let id = peer::TaskId { session: work.session.to_string(), step: work.step.to_string(), dispatch: 1 };
        let claim = peer::Tasks {
            tasks: vec![id],
            tenant: "test".into(),
            node: group.node().0,
            ..Default::default()
        };
        workers.answer(question::Body::Present(claim.clone()), |_| Vec::new()).await;
        let Placement::Adopted(lease) = starts.try_recv().unwrap().placement else {
            panic!("the task went to another worker");
        };
        (Job::new(Arc::clone(&fixture.context), work), lease, claim)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_task_that_times_out_forgets_its_lost_workers() {
        let fixture = Fixture::start().await;
        let (job, lease, _) = adopted_task(&fixture).await;
        let lose_worker = || fixture.context.services.workers.matching.record_loss(&job.work);
        assert_eq!([lose_worker(), lose_worker()], [false, false]);
        Box::pin(await_outcome(&job, lease, Timestamp(0), 1)).await;
        assert_eq!([lose_worker(), lose_worker(), lose_worker()], [false, false, true]);
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_task_that_is_handed_back_gets_a_new_dispatch() {
        let fixture = Fixture::start().await;
        let (job, lease, claim) = adopted_task(&fixture).await;
        let lost = question::Body::Lost(peer::Tasks { handed_back: true, ..claim });
        fixture.context.services.workers.answer(lost, |_| Vec::new()).await;
        let waited = Box::pin(await_outcome(&job, lease, Timestamp(0), 0));
        tokio::time::timeout(TIMEOUT, waited).await.expect("the job ends");
        let row = fixture.group().latest().step(job.work.session, job.work.step).unwrap();
        assert_eq!(row.dispatch, Dispatch(2));
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_task_that_is_canceled_during_its_adoption_frees_its_slot() {
        let fixture = Fixture::start().await;
        let matching = &fixture.context.services.workers.matching;
        let (job, lease, _) = adopted_task(&fixture).await;

        // The engine handles the recall before the start.
        fixture.cancel(job.work).await;
        matching.recall(job.work.session, job.work.step);
        assert!(matching.is_tracked(&job.work));
        let permit = fixture.context.permits.acquire(&job).await;
        let ran = Box::pin(work::run(&job, Timestamp(0), Some(Placement::Adopted(lease)), permit));
        tokio::time::timeout(TIMEOUT, ran).await.expect("the job ends");
        assert!(!matching.is_tracked(&job.work));
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_task_that_is_canceled_before_it_is_queued_does_not_wait() {
        let fixture = Fixture::start().await;
        let (work, matching) = (fixture.start_task(1).await, &fixture.context.services.workers.matching);
        let job = Job::new(Arc::clone(&fixture.context), work);
        let Ok(Plan::Assign(assignment, rank)) =
            steps::plan(&job, &mut fixture.context.permits.acquire(&job).await).await
        else {
            panic!("the task has no assignment")
        };
        fixture.cancel(work).await;
        matching.recall(work.session, work.step);
        Box::pin(assign(&job, None, assignment, rank)).await;
        assert!(!matching.is_tracked(&work));
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_task_that_ends_without_a_worker_forgets_its_lost_ones() {
        let mut fixture = Fixture::start().await;
        fixture.definition = fixture.define_step("skipped", "{id: a, when: 'false', task: {queue: q}}").await;
        let (work, matching) = (fixture.start_task(1).await, &fixture.context.services.workers.matching);
        matching.record_loss(&work);
        let job = Job::new(Arc::clone(&fixture.context), work);
        Box::pin(work::run(&job, Timestamp(0), None, fixture.context.permits.acquire(&job).await)).await;
        assert_eq!(matching.steps_without_lease(fixture.group().shard()), []);
        fixture.stop().await;
    }
}
