//! `Approve`: records a person's decision on a waiting step.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{Seq, SessionId, StepId, Timestamp};

use crate::{
    Approval, ApprovalRule, Approver, Decision, Effect, EventData, Failure, FailureClass, Feature, Key,
    NodeKind, Outcome, OutputRef, Pause, Refusal, StepDetail, StepStatus, Tables, Wait,
    apply::{Result, check_len, check_value},
    approvers, limits,
    session::update::Update,
};

pub(crate) fn approve<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    session: SessionId,
    step: Option<StepId>,
    approval: &Approval,
    effects: &mut Vec<Effect>,
) -> Result {
    if let Decision::Edit(value) = &approval.decision {
        check_value("value", value)?;
    }
    if let Some(Approver { subject, role, credential }) = approval.approver.as_deref() {
        check_len("approver", subject.len() + role.len() + credential.len(), limits::APPROVER_BYTES_MAX)?;
    }
    let is_named = step.is_some();
    let mut update = Update::load(tables, now, session, effects)?;
    if let (Some(step), Some(question)) = (step, approval.question) {
        let row = update.step(step).filter(|row| row.questions().any(|open| open.opened == question));
        let row = row.ok_or(Refusal::NotAwaitingApproval { waiting: 0 })?;
        let decision = record(&mut update, step, approval)?;
        update.answer(step, row, question, decision);
        update.finish();
        return Ok(Outcome::Done);
    }
    let waiting = waiting_steps(&update);
    let step = match step {
        Some(step) if waiting.contains(&step) => step,
        None if waiting.len() == 1 => waiting[0],
        _ => {
            let waiting = u32::try_from(waiting.len()).unwrap_or(u32::MAX);
            return Err(Refusal::NotAwaitingApproval { waiting });
        }
    };
    let NodeKind::Wait(Wait::Approval { subject, .. }) = update.node(step).kind else {
        return Err(Refusal::NotAwaitingApproval { waiting: 0 });
    };
    let Some(mut row) = update.step(step) else { return Err(Refusal::NotAwaitingApproval { waiting: 0 }) };

    if approval.is_withdrawal() && update.tables.shard().has(Feature::Turns) {
        row.detail = StepDetail::None;
    } else if let Some(rule) = update.definition.approval_rule(step).cloned() {
        // A proposer that names no step has not checked its rule.
        let approver = fitting(&rule, approval).filter(|_| is_named).ok_or(Refusal::WrongResolution)?;
        if approval.decision == Decision::Approve {
            let earlier = approvers(&*update.tables, session, &row);
            // Nobody counts twice, even if two requests have passed the proposer's check at once.
            if earlier.iter().any(|earlier| earlier.subject == approver.subject) {
                return Ok(Outcome::Done);
            }
            if earlier.len() + 1 < usize::from(rule.count) {
                let previous = if let StepDetail::Approved { last } = row.detail { Some(last) } else { None };
                let given = EventData::ApprovalGiven { approver: Box::new(approver.clone()), previous };
                row.detail = StepDetail::Approved { last: update.event(Some(step), given) };
                update.put_step(step, row);
                update.finish();
                return Ok(Outcome::Done);
            }
        }
        row.detail = StepDetail::None;
    }

    let seq = record(&mut update, step, approval)?;
    match &approval.decision {
        Decision::Approve => {
            let subject = subject.and_then(|node| update.step(StepId::new(step.scope, node)));
            let output = subject.map_or(OutputRef::None, |subject| subject.output);
            update.complete(step, row, output, None, None);
        }
        Decision::Edit(_) => update.complete(step, row, OutputRef::Event(seq), None, None),
        Decision::Reject { reason } => {
            let message = if reason.is_empty() { String::from("rejected") } else { reason.clone() };
            update.attempt_failed(
                step,
                row,
                Failure::new(FailureClass::Permanent, "rejected", message),
                0,
                Pause::default(),
                None,
            );
        }
    }
    update.finish();
    Ok(Outcome::Done)
}

/// Appends the event of a decision.
fn record<T: Tables>(
    update: &mut Update<'_, T>,
    step: StepId,
    approval: &Approval,
) -> core::result::Result<Seq, Refusal> {
    let (decision, value, reason) = match &approval.decision {
        Decision::Approve => ("approve", None, ""),
        Decision::Edit(value) => {
            update.check_room(core::iter::once(value), 0)?;
            ("edit", Some(value.clone()), "")
        }
        Decision::Reject { reason } => ("reject", None, reason.as_str()),
    };
    let decided = EventData::ApprovalDecided {
        decision: decision.into(),
        value,
        reason: reason.into(),
        by: approval.by.clone(),
        approver: approval.approver.clone(),
        question: approval.question,
    };
    Ok(update.event(Some(step), decided))
}

/// The approver of a decision, if it fits a rule. Several people cannot agree on a value that one of them edits.
fn fitting<'a>(rule: &ApprovalRule, approval: &'a Approval) -> Option<&'a Approver> {
    let approver = approval.approver.as_deref()?;
    let has_role = rule.role.as_ref().is_none_or(|role| *role == approver.role);
    (has_role && (rule.count == 1 || !matches!(approval.decision, Decision::Edit(_)))).then_some(approver)
}

fn waiting_steps<T: Tables>(update: &Update<'_, T>) -> Vec<StepId> {
    let from = Key::Pending(update.id, StepId::default());
    let to = Key::Pending(update.id.successor(), StepId::default());
    let rows = update.tables.scan(&from, &to, usize::MAX).into_iter();
    rows.filter_map(|(key, _)| match key {
        Key::Pending(_, step) => Some(step),
        _ => None,
    })
    .filter(|&step| matches!(update.definition.node(step.node).kind, NodeKind::Wait(Wait::Approval { .. })))
    .filter(|&step| update.step(step).is_some_and(|row| row.status == StepStatus::Waiting))
    .collect()
}
