//! Approvals: the value that a person is shown, the inbox of all that wait, and decisions.
//!
//! The value of an approval is the output of a step that has ended. So it never changes, and a decision that names a
//! digest can be checked before it is proposed.

pub(crate) mod approvers;
pub(crate) mod edits;
mod inbox;
pub(crate) mod questions;
mod repeats;
pub(crate) mod shown;

use std::sync::Arc;

use api::{ApiError, Result, error};
use engine::values::Values;
use evaluator::Evaluator;
use ids::{Digest, Seq, SessionId, StepId};
use machine::{Approval, Approver, Command, Decision, Event, EventData, Key, Read, Refusal, Row, StepStatus};
use offload::offload;
use tokio::task::block_in_place;
use workflow::SpecCache;

pub use self::approvers::Decider;
use self::{repeats::check_identified, shown::read_shown};
use crate::{
    errors,
    large_values::check_size,
    session_store::{Request, SessionStore, checked, fingerprint, owned, pending, read_owned},
    shards::Shards,
};

/// Maximum events searched for an earlier decision.
const EVENTS_SEARCHED_MAX: usize = 10_000;
/// Maximum size of the values in one response. Further ones have a URL instead. With the rest of a page, they fit into
/// the 4 MiB that most gRPC clients accept.
pub(crate) const SHOWN_BYTES_MAX: usize = 2 << 20;

/// Which approval a decision is meant for. Without either, the session must have had only one.
#[derive(Debug, Clone, Copy)]
pub struct ApprovalRef<'a> {
    /// The step's path or number.
    pub step: Option<&'a str>,
    /// The digest of the value that was shown.
    pub digest: Option<&'a str>,
}

/// What a decision has turned out to be for.
struct Target {
    step: StepId,
    /// For a task, the event that opened its question.
    question: Option<Seq>,
    /// The role that the approval asks for.
    role: Option<String>,
    /// False if it has been decided already.
    is_waiting: bool,
}

/// Lists the approvals that wait, and decides them.
pub struct Approvals {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) tools: Arc<tools::Tools>,
    pub(crate) specs: Arc<SpecCache>,
}

impl Approvals {
    /// Decides a step that waits for approval.
    pub async fn approve(
        &self,
        tenant: &str,
        id: SessionId,
        target: ApprovalRef<'_>,
        (decider, decision): (Option<Decider<'_>>, Decision),
        key: Option<&str>,
    ) -> Result<()> {
        let digest = target.digest.map(parse_digest).transpose()?;
        let group = self.store.check_owner(tenant, id).await?;
        let len = if let Decision::Edit(value) = &decision { value.len() } else { 0 };
        check_size("the value", len)?;
        let text = offload(len, || fingerprint::decision(&decision));
        let has_rules = read_owned(group, tenant, id)?.1.approval_rules().next().is_some();
        // The request of a second person must not pass for a repetition of the first one's.
        let person = decider.as_ref().filter(|_| has_rules).map(|decider| decider.approver.subject.as_str());
        let parts = ["approve", target.step.unwrap_or_default(), &text];
        let parts = parts.into_iter().chain(target.digest).chain(person);
        let request = Request { tenant, key, parts: &parts.collect::<Vec<_>>() };
        self.shards.read(group).await?;
        let found = block_in_place(|| {
            let view = group.session_view(id);
            let found = match request.was_applied(&view, id) {
                true => Ok(None),
                false => {
                    let wanted = (decider.as_ref(), &decision);
                    find_target(&view, (tenant, id), (target.step, digest), wanted).map(Some)
                }
            };
            view.check().map_err(errors::storage).and(found)
        });
        let Ok(Some(Target { step, question, role, is_waiting })) = found else {
            self.store.until_durable(id).await?;
            return found.map(drop);
        };
        if let (Decision::Edit(edited), None, true) = (&decision, question, is_waiting) {
            Box::pin(self.check_edit(group, (tenant, id), step, edited)).await?;
        }
        let approver = decider.as_ref().map(|Decider { approver, .. }| {
            Box::new(Approver { role: role.unwrap_or_else(|| approver.role.clone()), ..approver.clone() })
        });
        let approval = Approval { decision, by: tenant.into(), approver, question };
        let command = Command::Approve { session: id, step: Some(step), approval };
        let Err(refused) = self.store.propose_once(group, id, &request, command).await else { return Ok(()) };
        let may_be_late = [error::NOT_FOUND, error::NOT_AWAITING_APPROVAL, error::ALREADY_ENDED];
        if !may_be_late.contains(&refused.code) {
            return Err(refused);
        }
        let is_meant = |decided, _: &str| step == decided;
        let before =
            checked(&group.session_view(id), |view| Ok(decided_before(view, (tenant, id), is_meant)))?;
        Err(before.map_or(refused, |(_, before)| before))
    }
}

/// The approval or the question of a task that a decision is meant for, if the person may decide it.
fn find_target(
    view: &impl Read,
    (tenant, id): (&str, SessionId),
    (name, digest): (Option<&str>, Option<Digest>),
    (decider, decision): (Option<&Decider<'_>>, &Decision),
) -> Result<Target> {
    let (row, definition) = owned(view, tenant, id)?;
    let (step, question) = match questions::find(view, (id, &definition), name, digest)? {
        Some((step, question)) => (step, Some(question)),
        None => (find_approval(view, (tenant, id), name, digest)?, None),
    };
    let role = approvers::check_rule(view, (id, &row, &definition), (step, question), (decider, decision))?;
    let is_waiting =
        question.is_some() || view.step(id, step).is_some_and(|row| row.status == StepStatus::Waiting);
    if is_waiting && digest.is_none() {
        check_identified(view, (id, &definition), name, (step, question), decision)?;
    }
    Ok(Target { step, question, role, is_waiting })
}

/// The step that a decision is meant for, by its path (`files[0]/review`) or number (`3.5`), its digest, or both.
/// It may have been decided already.
fn find_approval(
    view: &impl Read,
    (tenant, id): (&str, SessionId),
    name: Option<&str>,
    digest: Option<Digest>,
) -> Result<StepId> {
    let (_, definition) = owned(view, tenant, id)?;
    let values = Values::new(view, id, &definition);
    let is_named = |step, path: &str| name.is_none_or(|name| name == path || name.parse() == Ok(step));
    let has_digest = |step| match digest {
        Some(digest) => {
            read_shown(view, (id, &definition), step, &mut 0).map(|shown| *shown.digest == digest)
        }
        None => Ok(true),
    };
    let mut approvals = waiting(view, id);
    approvals.retain(|step| values.is_approval(*step));
    let named: Vec<StepId> =
        approvals.iter().copied().filter(|step| is_named(*step, &values.path(*step))).collect();
    let mut matching = Vec::new();
    for &step in &named {
        matching.extend(has_digest(step)?.then_some(step));
    }
    if let [step] = matching[..] {
        return Ok(step);
    }
    if matching.is_empty() {
        let is_meant = |step, path: &str| is_named(step, path) && has_digest(step).unwrap_or_default();
        if let Some((step, _)) = decided_before(view, (tenant, id), is_meant) {
            return Ok(step);
        }
    }
    let exists = |name: &str| {
        name.parse::<StepId>().is_ok()
            || pending(view, id, StepId::default(), usize::MAX).iter().any(|step| values.path(*step) == name)
    };
    Err(match (name, &named[..]) {
        (_, [_, ..]) if matching.is_empty() => {
            let detail = format!(
                "no step that this decision is for shows the value with this digest: look at session {id} again"
            );
            ApiError::new(error::APPROVAL_CHANGED, detail)
        }
        (Some(name), []) if !exists(name) => {
            ApiError::not_found(format!("waiting step {name:?} in session {id}"))
        }
        _ if view.session(id).is_some_and(|row| row.status.is_ended()) => Refusal::Ended(id).into(),
        _ => Refusal::NotAwaitingApproval { waiting: approvals.len().try_into().unwrap_or(u32::MAX) }.into(),
    })
}

/// Finds the latest decision on a step whose number and path are meant. Returns the step, and the error that
/// describes the decision.
fn decided_before(
    view: &impl Read,
    (tenant, id): (&str, SessionId),
    is_meant: impl Fn(StepId, &str) -> bool,
) -> Option<(StepId, ApiError)> {
    let (row, definition) = owned(view, tenant, id).ok()?;
    let values = Values::new(view, id, &definition);
    // One at a time: together, their values could take gigabytes.
    (0..row.next_seq.0).rev().take(EVENTS_SEARCHED_MAX).find_map(|seq| {
        let Event {
            at,
            step: Some(step),
            data: EventData::ApprovalDecided { decision, by, approver, question, .. },
            ..
        } = view.event(id, Seq(seq))?
        else {
            return None;
        };
        // Without an approver, `by` is the tenant, which is no person. Only that of a withdrawal has a space.
        let by = approver.map(|approver| approver.subject).or_else(|| by.contains(' ').then_some(by));
        let (path, by) = (values.path(step), by.map(|by| format!(" by {by},")).unwrap_or_default());
        let asked = question.and_then(|seq| questions::opened_by(view, id, seq));
        let path = asked.map_or_else(|| path.clone(), |(name, _)| questions::path(&path, &name));
        let detail = format!("step {path} has already been decided: {decision:?},{by} at {at}");
        is_meant(step, &path).then(|| (step, ApiError::new(error::ALREADY_DECIDED, detail)))
    })
}

/// All steps of a session that wait, however many others are pending.
fn waiting(view: &impl Read, id: SessionId) -> Vec<StepId> {
    let [from, to] = [id, id.successor()].map(|id| Key::Pending(id, StepId::default()));
    let idle = view.scan(&from, &to, usize::MAX).into_iter().filter_map(|row| match row {
        (Key::Pending(_, step), Row::Pending(row)) if !row.work => Some(step),
        _ => None,
    });
    idle.filter(|step| view.step(id, *step).is_some_and(|row| row.status == StepStatus::Waiting)).collect()
}

fn parse_digest(text: &str) -> Result<Digest> {
    let expected = "digest: expected the 64 hexadecimal digits that were shown with the value";
    text.parse().map_err(|_| ApiError::invalid(expected))
}
