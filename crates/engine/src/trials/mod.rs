//! Trials: the leader gives their steps and waits what the original has recorded, so that nothing happens outside.
//!
//! **Invariant:** a step of a trial reaches its usual work only if it computes, calls a model, starts a child that is a
//! trial too, reads memory, or is named by the trial.

mod steps;
mod waits;

use machine::{Finding, SavedResult};
use workers::trials::{self, Place, Recording};

pub(crate) use self::{
    steps::plan,
    waits::{Arrival, arrival},
};
use crate::job::{Job, REPROPOSE_PAUSE, StepRows};

/// Adds a finding to the job's trial. Losing leadership ends the wait.
async fn note(job: &Job, finding: Option<Finding>) {
    let Some(finding) = finding else { return };
    while trials::note(&job.context.group, job.work.session, finding.clone()).await.is_none() {
        tokio::time::sleep(REPROPOSE_PAUSE).await;
    }
}

/// The first result of the original's turn, with the state and the history that it had, if the job is of a trial.
pub(crate) fn opening(job: &Job, rows: &StepRows<'_>) -> Option<SavedResult> {
    rows.session.trial()?;
    let place = Place::in_trial(rows.view, job.work.session, job.work.step)?;
    Recording::of(rows.view, rows.session).opening((&place, rows.row.renewals))?.saved(rows.view)
}
