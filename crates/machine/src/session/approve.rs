//! `Approve`: records a person's decision on a waiting step.

use alloc::{string::String, vec::Vec};

use ids::{SessionId, StepId, Timestamp};

use crate::{
    Approval, Decision, Effect, EventData, Failure, FailureClass, Key, NodeKind, Outcome, OutputRef, Pause,
    Refusal, StepStatus, Tables, Wait,
    apply::{Result, check_value},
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
    let mut update = Update::load(tables, now, session, effects)?;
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
    let Some(row) = update.step(step) else { return Err(Refusal::NotAwaitingApproval { waiting: 0 }) };

    let by = approval.by.clone();
    let decided = |decision: &str, value, reason: &str| EventData::ApprovalDecided {
        decision: decision.into(),
        value,
        reason: reason.into(),
        by,
    };
    match &approval.decision {
        Decision::Approve => {
            update.event(Some(step), decided("approve", None, ""));
            let subject = subject.and_then(|node| update.step(StepId::new(step.scope, node)));
            let output = subject.map_or(OutputRef::None, |subject| subject.output);
            update.complete(step, row, output, None, None);
        }
        Decision::Edit(value) => {
            update.check_room(core::iter::once(value), 0)?;
            let seq = update.event(Some(step), decided("edit", Some(value.clone()), ""));
            update.complete(step, row, OutputRef::Event(seq), None, None);
        }
        Decision::Reject { reason } => {
            update.event(Some(step), decided("reject", None, reason));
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
