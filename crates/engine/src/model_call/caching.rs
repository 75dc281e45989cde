//! Whether a request may get an answer that a provider gave earlier, and who shares that answer.

use ids::{ShardId, StepId};
use machine::{NodeKind, StepDetail, cache_cleared};
use providers::Reuse;
use workflow::Agent;

use crate::job::{Job, StepRows};

/// The shard that records when the cache was cleared.
const CATALOG: ShardId = ShardId(0);

/// How the step's request may use the cache; `None` if its answer must not be used again.
pub(super) fn reuse(
    job: &Job,
    agent: &Agent,
    temperature: Option<f64>,
    rows: &StepRows<'_>,
) -> Option<Reuse> {
    let (max_age, expected) = job.context.services.cache.max_age(agent, temperature)?;
    if is_last_turn(rows, job.work.step) {
        return None;
    }
    let tenant = &rows.session.tenant;
    let services = &job.context.services;
    let [all, own] = cache_cleared(&services.groups.get(&CATALOG)?.latest(), tenant);
    let scope = format!("{:x}/{all}/{own}/{tenant}", services.cache.cluster);
    // Whoever tries again was not satisfied with the answer.
    let read = job.work.attempt.0 <= 1 && !rows.values.is_another_try(job.work.step);
    Some(Reuse { scope, max_age, read, expected })
}

/// Whether the step fails if the model calls another tool. Such an answer is of no use to anybody.
fn is_last_turn(rows: &StepRows<'_>, step: StepId) -> bool {
    let StepDetail::Turn { turn, .. } = rows.row.detail else { return false };
    let kind = rows.definition.nodes.get(usize::from(step.node)).map(|node| &node.kind);
    matches!(kind, Some(NodeKind::Agent { turns_max, .. }) if turn + 1 >= *turns_max)
}
