//! Keeps calls and tasks within the budgets of their keys, and resumes the sessions whose keys have room again.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use consensus::Group;
use ids::{Seq, SessionId};
use machine::{
    Command, Definition, EventData, Failure, Key, KeyBudget, OnExceeded, PauseReason, Read as _, Resume, Row,
    SessionLimits, Usage, limits, paused_by_keys, rows_in_pages,
};
use offload::offload;
use serde_json::json;
use shares::{Overdraft, Shares};
use tokio::time::sleep;
use workflow::{DeclaredBudget, evaluate::Template, payload::Payload};

use crate::{
    job::{Job, REPROPOSE_PAUSE},
    outcome::permanent,
};

/// Pause between two looks at paused sessions, or at a spend that cannot be read.
const POLL: Duration = Duration::from_millis(500);
/// Number of paused sessions of a shard that are looked at each time, in turn. Each takes a read of all shards.
const EXAMINED_PER_POLL: usize = 32;
/// Number of events that are read at once.
const EVENTS_PER_PAGE: usize = 64;

/// What becomes of a step at the limit of a key.
pub(crate) enum Refused {
    /// Its session fails.
    Stopped(Failure),
    /// Its session has paused, and the machine has it back.
    Withdrawn,
}

/// Waits until all keys have room for a call, or one has none left. The bill keeps the reservations.
pub(crate) async fn reserve(
    job: &Job,
    tenant: &str,
    budgets: &[KeyBudget],
    estimate: Usage,
) -> Option<Refused> {
    let services = &job.context.services;
    // In one order, or two calls could each reserve what the other waits for.
    let mut sorted: Vec<&KeyBudget> = budgets.iter().collect();
    sorted.sort_by(|one, other| one.key.cmp(&other.key));
    for budget in sorted {
        let (account, shares) = (services.tenants.account(tenant, &budget.key), services.workers.shares());
        let read = || Box::pin(shares.key_balance(tenant, budget, overdraft(job)));
        let reserved = account.reserve(estimate, read).await;
        match reserved {
            Ok(reservation) => job.bill.lock().reservations.push(Box::new(reservation)),
            Err((_, reason)) => return Some(refuse(job, budget, reason.for_key()).await),
        }
    }
    None
}

/// Refuses a new task while a key has nothing left. Its worker reports a call only afterwards, so that each new session
/// would otherwise get one. What a person has decided, such as a refund, is carried out all the same.
pub(crate) async fn check_task(job: &Job, tenant: &str, budgets: &[KeyBudget]) -> Option<Refused> {
    loop {
        match job.context.services.workers.shares().exceeded_key(tenant, budgets, overdraft(job)).await {
            Ok(Some((budget, reason))) if is_undecided(job) => {
                return Some(refuse(job, &budget, reason).await);
            }
            Ok(_) => return None,
            Err(error) => tracing::error!(%error, "cannot read a budget; retrying"),
        }
        sleep(POLL).await;
    }
}

fn overdraft(job: &Job) -> Option<Overdraft> {
    Overdraft::of(&job.context.group.latest(), job.work.session, &[])
}

/// Whether it is certain that no approval of the session or of its ancestors has been decided.
fn is_undecided(job: &Job) -> bool {
    let has_decision = job.read(|rows| {
        let ancestors = rows.session.ancestors(rows.view).into_iter().map(|(id, _)| id);
        let mut events = std::iter::once(job.work.session).chain(ancestors).flat_map(|id| {
            rows_in_pages(rows.view, Key::Event(id, Seq(0))..Key::Event(id, Seq(u64::MAX)), EVENTS_PER_PAGE)
        });
        let is_decision = |(_, row): (Key, Row)| match row {
            Row::Event(event, _) => matches!(event.data, EventData::ApprovalDecided { .. }),
            _ => false,
        };
        // A session may have any number of events.
        Ok(offload::blocking(|| events.any(is_decision)))
    });
    matches!(has_decision, Ok(Some(false)))
}

async fn refuse(job: &Job, budget: &KeyBudget, reason: PauseReason) -> Refused {
    if budget.on_exceeded == OnExceeded::Stop {
        return Refused::Stopped(budget.failure(&reason));
    }
    let group = &job.context.group;
    let holder = || budget.holder(&group.latest(), job.work.session);
    while let Some((session, false)) = holder() {
        if group.propose_here(Command::Pause { session, reason: reason.clone() }).await.is_ok() {
            break;
        }
        sleep(REPROPOSE_PAUSE).await;
    }
    job.redispatch().await;
    Refused::Withdrawn
}

/// The budget that the workflow of a child declares. Without `per`, it is for the innermost key of the parent.
///
/// The input of a turn may come from a page, which must not spend the budget of another customer. Nothing tells which
/// of it has reached a child, so that takes no new key from its input.
pub(crate) async fn of_child(
    job: &Job,
    (declared, definition): (&DeclaredBudget, &Definition),
    (input, inherited): (&Bytes, &[String]),
    is_in_turn: bool,
) -> Result<KeyBudget, Failure> {
    let invalid = |why: &str| permanent("no_budget_key", format!("workflow {}: {why}", definition.name));
    let key = match (&declared.per, inherited.last()) {
        (Some(per), _) => {
            let variables = offload(input.len(), || {
                let fields = Payload::read(input.clone()).ok()?.small_fields(&|name| per.contains(name));
                Some(json!({"input": fields}).to_string())
            });
            let (templates, variables) =
                (vec![Template::name("limits.per", per)], variables.unwrap_or_default());
            job.evaluation().render(templates, variables.as_bytes()).await?.pop().unwrap_or_default()
        }
        (None, Some(key)) => key.clone(),
        (None, None) => {
            return Err(invalid("its limits have a `period`: add `per`, or give its parent a key"));
        }
    };
    if !(1..=limits::NAME_BYTES_MAX).contains(&key.len()) {
        let (max, found) = (limits::NAME_BYTES_MAX, key.len());
        return Err(invalid(&format!("limits.per: expected 1 to {max} bytes; found {found}")));
    }
    let is_computed = declared.per.as_ref().is_some_and(|per| *per != key);
    if is_in_turn && is_computed && !inherited.contains(&key) {
        return Err(invalid(&format!(
            "limits.per: in a conversation, a child takes no new key from its input, which a message may have chosen; \
             found {key:?}: give the turn that key, with `budget_key` or a `per` of its own"
        )));
    }
    let on_exceeded = definition.limits.on_exceeded.unwrap_or(OnExceeded::Stop);
    Ok(KeyBudget { key, limits: declared.limits, on_exceeded })
}

/// Resumes the sessions of a shard whose keys have room again, whenever this node leads it.
pub(crate) async fn resume_paused(group: Group, shares: Arc<Shares>) {
    let mut from = SessionId::default();
    loop {
        sleep(POLL).await;
        if !group.is_leader() {
            continue;
        }
        let paused = paused_by_keys(&group.latest(), from, EXAMINED_PER_POLL);
        from = paused.get(EXAMINED_PER_POLL - 1).map(SessionId::successor).unwrap_or_default();
        for session in paused {
            let Some(row) = group.latest().session(session) else { continue };
            let Some(pause) = row.paused().map(|paused| paused.event) else { continue };
            // The machine would refuse it: only a person can raise the session's own limits.
            if row.limits.exceeded_by(row.total_usage()).is_some() {
                continue;
            }
            let exceeded = Box::pin(shares.exceeded_key(&row.tenant, &row.admission.budgets, None)).await;
            if matches!(exceeded, Ok(None)) {
                let resume = Resume {
                    session,
                    pause: Some(pause),
                    raise: SessionLimits::default(),
                    by: "budget".into(),
                };
                // After a failure, its turn comes again.
                let _ = group.propose_here(Command::Resume(Box::new(resume))).await;
            }
        }
    }
}
