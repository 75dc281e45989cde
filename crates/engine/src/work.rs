//! Runs one piece of work: plans its step, and proposes the outcome or hands the step to a worker.
//!
//! What each kind of step does is in `steps/`.

use std::{pin::pin, time::Duration};

use ids::Timestamp;
use workers::Placement;

use crate::{
    holdings::Shortage,
    job::{Job, REPROPOSE_PAUSE, StepRows},
    outcome::{Plan, failed},
    permits::Permit,
    steps::{self, task},
};

/// Pause after a step's rows could not be read.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// Runs the work of a job, after [`until_durable`].
pub(crate) async fn run(
    job: &Job,
    started_at: Timestamp,
    placement: Option<Placement>,
    mut permit: Permit<'_>,
) {
    let slot = match placement {
        Some(Placement::Adopted(lease)) => {
            drop(permit);
            // The step's recall may have come before this job, and then nothing else would end the lease.
            if job.is_gone() {
                // Or its own result has ended the step. A revoked worker forgets that, so it must be durable.
                if workers::until_durable(&job.context.group, job.work.session).await {
                    lease.revoke();
                }
                return;
            }
            return task::await_outcome(job, lease, started_at, task::timeout_ms(job)).await;
        }
        Some(Placement::Slot(slot)) => Some(slot),
        None => None,
    };
    let plan = loop {
        let plan = match steps::plan(job, &mut permit).await {
            Ok(plan) => plan,
            Err(failure) => Plan::Resolved(failed(job.with_path(failure))),
        };
        if !matches!(plan, Plan::Gone) {
            break plan;
        }
        let shortage = job.holdings.lock().end_plan();
        if let Some(shortage) = shortage {
            permit.released(Box::pin(until_room(job, shortage)).as_mut()).await;
            continue;
        }
        // A read error says nothing about the step. Without a retry, nothing would run it again.
        if !job.take_unreadable() {
            break plan;
        }
        job.release();
        // Steps that can be read must not wait for this one.
        permit.released(pin!(tokio::time::sleep(UNREADABLE_PAUSE))).await;
    };
    let (resolution, report) = match plan {
        Plan::Gone | Plan::Withdrawn => return,
        Plan::Resolved(resolution) => {
            if job.work.external {
                job.context.services.workers.matching.forget(job.work.into());
            }
            (resolution, None)
        }
        Plan::Billed(resolution, report) => (resolution, Some(report)),
        Plan::Assign(assignment, rank) => {
            // Work that waits for a worker does not occupy a permit.
            drop(permit);
            return task::assign(job, slot, assignment, rank).await;
        }
    };
    // On the heap, so that a job does not hold that space while it waits for a model.
    Box::pin(job.propose(started_at, resolution, report)).await;
}

async fn until_room(job: &Job, shortage: Shortage) {
    let flag = job.context.permits.wait_flag(job.work.session, job.work.step);
    flag.set(shortage.is_of_places());
    shortage.wait(&job.holdings).await;
}

/// Waits until another cluster has the state from which the step's effects follow, if the session needs that. Steps
/// that only compute a value have none.
pub(crate) async fn until_durable(job: &Job) {
    let needed = |rows: &StepRows<'_>| {
        let spec = job.context.services.specs.get(rows.definition, job.work.step.node);
        let has_side_effects = spec.is_ok_and(|spec| spec.task.has_side_effects());
        Ok(has_side_effects.then_some((rows.session.durability, rows.session.updated_at)))
    };
    let group = &job.context.group;
    while group.has_copies() {
        match job.read(needed) {
            Ok(Some(Some((durability, at)))) if group.until_durable(durability, at).await.may_proceed() => {
                return;
            }
            // Losing leadership ends the wait.
            Ok(Some(Some(_))) => tokio::time::sleep(REPROPOSE_PAUSE).await,
            Ok(None) if job.take_unreadable() => tokio::time::sleep(UNREADABLE_PAUSE).await,
            _ => return,
        }
    }
}
