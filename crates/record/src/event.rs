//! Events.

use ids::{Attempt, Digest, Dispatch, ScopeId, Seq, Timestamp};
use machine::{Event, EventData};

use super::{
    approval::{decode_approver, encode_approver},
    common::{
        digest, failure, limits, report, saved_result, session, step, to_digest, to_failure, to_limits,
        to_report, to_saved_result, to_session, to_step_option, to_u16, to_u128, to_unclean_end, to_usage,
        unclean_end, usage,
    },
    definition::{narrow, wide},
    missing,
    tree::{decode_keys, decode_reason, encode_keys, encode_reason},
    waits,
};
use proto::{
    envelope::Error,
    storage::{self, Empty, event::Data},
};

pub(super) fn encode(event: &Event, hash: Digest) -> storage::Event {
    storage::Event {
        seq: event.seq.0,
        at: event.at.0,
        step: event.step.map(step),
        digest: digest(hash),
        data: Some(encode_data(&event.data)),
    }
}

#[expect(clippy::too_many_lines, reason = "an arm for every kind of event")]
fn encode_data(data: &EventData) -> Data {
    match data {
        EventData::SessionStarted { tenant, workflow, definition, input, keys } => {
            Data::SessionStarted(storage::SessionStarted {
                tenant: tenant.clone(),
                workflow: workflow.clone(),
                definition: digest(*definition),
                input: input.clone(),
                keys: keys.as_deref().map(encode_keys),
            })
        }
        EventData::StepCompleted { attempt, dispatch, started_at, output, report: given } => {
            Data::StepCompleted(storage::StepCompleted {
                attempt: attempt.0,
                dispatch: dispatch.0,
                started_at: started_at.0,
                output: output.clone(),
                report: given.as_deref().map(report),
            })
        }
        EventData::StepFailed { attempt, dispatch, started_at, failure: why, report: given, retry_at } => {
            Data::StepFailed(storage::StepFailed {
                attempt: attempt.0,
                dispatch: dispatch.0,
                started_at: started_at.0,
                failure: Some(failure(why)),
                report: given.as_deref().map(report),
                retry_at: retry_at.map(|at| at.0),
            })
        }
        EventData::StepDeferred { attempt, dispatch, failure: why, until } => {
            Data::StepDeferred(storage::StepDeferred {
                attempt: attempt.0,
                dispatch: dispatch.0,
                failure: Some(failure(why)),
                until: until.0,
            })
        }
        EventData::ToolsCalled {
            attempt,
            dispatch,
            started_at,
            turn,
            previous,
            first,
            calls,
            answer,
            report: given,
        } => Data::ToolsCalled(storage::ToolsCalled {
            attempt: attempt.0,
            dispatch: dispatch.0,
            started_at: started_at.0,
            turn: (*turn).into(),
            previous: previous.map(|seq| seq.0),
            first: first.0,
            calls: wide(calls),
            answer: answer.clone(),
            report: given.as_deref().map(report),
        }),
        EventData::ResultSaved { previous, saved } => Data::ResultSaved(storage::ResultSaved {
            previous: previous.map(|seq| seq.0),
            saved: Some(saved_result(saved)),
        }),
        EventData::TaskSuspended { previous, name, signal, until } => {
            Data::TaskSuspended(storage::TaskSuspended {
                previous: previous.map(|seq| seq.0),
                name: name.clone(),
                signal: signal.clone(),
                until: until.map(|at| at.0),
            })
        }
        EventData::TaskRenewed { input } => Data::TaskRenewed(input.clone()),
        EventData::WaitOpened(wait) => Data::WaitOpened(waits::encode_new(wait)),
        EventData::TaskWaiting { previous, closed } => Data::TaskWaiting(storage::TaskWaiting {
            previous: previous.map(|seq| seq.0),
            closed: closed.clone(),
        }),
        EventData::TaskWoken => Data::TaskWoken(Empty {}),
        EventData::TaskResumed { previous, name, signal } => Data::TaskResumed(storage::TaskResumed {
            previous: previous.0,
            name: name.clone(),
            signal: signal.map(|seq| seq.0),
        }),
        EventData::StepSkipped => Data::StepSkipped(Empty {}),
        EventData::BranchChosen { case } => {
            Data::BranchChosen(storage::OptionalNumber { value: case.map(u32::from) })
        }
        EventData::Forked => Data::Forked(Empty {}),
        EventData::MapExpanded { count } => Data::MapExpanded(*count),
        EventData::IterationStarted { iteration } => Data::IterationStarted(*iteration),
        EventData::RecoveryStarted { recovery } => Data::RecoveryStarted(*recovery),
        EventData::ItemFailed { index } => Data::ItemFailed(*index),
        EventData::WaitStarted { until } => {
            Data::WaitStarted(storage::WaitStarted { until: until.map(|at| at.0) })
        }
        EventData::SignalReceived { name, payload, id } => Data::SignalReceived(storage::SignalReceived {
            name: name.clone(),
            payload: payload.clone(),
            id: id.to_be_bytes().to_vec().into(),
        }),
        EventData::ApprovalDecided { decision, value, reason, by, approver, question } => {
            Data::ApprovalDecided(storage::ApprovalDecided {
                decision: decision.clone(),
                value: value.clone(),
                reason: reason.clone(),
                by: by.clone(),
                approver: approver.as_deref().map(encode_approver),
                question: question.map(|seq| seq.0),
            })
        }
        EventData::ApprovalGiven { approver, previous } => Data::ApprovalGiven(storage::ApprovalGiven {
            approver: Some(encode_approver(approver)),
            previous: previous.map(|seq| seq.0),
        }),
        EventData::StepRedispatched { dispatch } => Data::StepRedispatched(dispatch.0),
        EventData::StepSuspected { end } => Data::StepSuspected(unclean_end(*end)),
        EventData::SessionCompleted { usage: used } => Data::SessionCompleted(usage(*used)),
        EventData::SessionFailed { failure: why } => Data::SessionFailed(failure(why)),
        EventData::SessionCanceled { reason } => Data::SessionCanceled(reason.clone()),
        EventData::ChildStarted { child, workflow, again } => Data::ChildStarted(storage::ChildStarted {
            child: session(*child),
            workflow: workflow.clone(),
            again: *again,
        }),
        EventData::SessionPaused { reason, until } => Data::SessionPaused(storage::SessionPaused {
            reason: Some(encode_reason(reason)),
            until: until.map(|at| at.0),
        }),
        EventData::SessionResumed { by, raise } => {
            Data::SessionResumed(storage::SessionResumed { by: by.clone(), raise: Some(limits(raise)) })
        }
        EventData::SessionRetried => Data::SessionRetried(Empty {}),
        EventData::SessionQueued { lock, until } => {
            Data::SessionQueued(storage::SessionQueued { lock: lock.clone(), until: until.map(|at| at.0) })
        }
        EventData::SessionCorrected { definition } => Data::SessionCorrected(digest(*definition)),
        EventData::SessionAdmitted => Data::SessionAdmitted(Empty {}),
        EventData::SessionImported { origin, events, inherits } => {
            Data::SessionImported(storage::SessionImported {
                origin: session(*origin),
                events: *events,
                inherits: *inherits,
            })
        }
    }
}

pub(super) fn decode(event: storage::Event) -> Result<(Event, Digest), Error> {
    let hash = to_digest(&event.digest)?;
    let data = decode_data(event.data.ok_or_else(|| missing("an event's data"))?)?;
    let step = to_step_option(event.step)?;
    Ok((Event { seq: Seq(event.seq), at: Timestamp(event.at), step, data }, hash))
}

#[expect(clippy::too_many_lines, reason = "an arm for every event")]
fn decode_data(data: Data) -> Result<EventData, Error> {
    Ok(match data {
        Data::SessionStarted(started) => EventData::SessionStarted {
            tenant: started.tenant,
            workflow: started.workflow,
            definition: to_digest(&started.definition)?,
            input: started.input,
            keys: started.keys.as_ref().map(decode_keys).transpose()?,
        },
        Data::StepCompleted(completed) => EventData::StepCompleted {
            attempt: Attempt(completed.attempt),
            dispatch: Dispatch(completed.dispatch),
            started_at: Timestamp(completed.started_at),
            output: completed.output,
            report: to_report(completed.report)?,
        },
        Data::StepFailed(failed) => EventData::StepFailed {
            attempt: Attempt(failed.attempt),
            dispatch: Dispatch(failed.dispatch),
            started_at: Timestamp(failed.started_at),
            failure: to_failure(failed.failure)?,
            report: to_report(failed.report)?,
            retry_at: failed.retry_at.map(Timestamp),
        },
        Data::StepDeferred(deferred) => EventData::StepDeferred {
            attempt: Attempt(deferred.attempt),
            dispatch: Dispatch(deferred.dispatch),
            failure: to_failure(deferred.failure)?,
            until: Timestamp(deferred.until),
        },
        Data::ToolsCalled(called) => EventData::ToolsCalled {
            attempt: Attempt(called.attempt),
            dispatch: Dispatch(called.dispatch),
            started_at: Timestamp(called.started_at),
            turn: to_u16(called.turn)?,
            previous: called.previous.map(Seq),
            first: ScopeId(called.first),
            calls: narrow(&called.calls)?,
            answer: called.answer,
            report: to_report(called.report)?,
        },
        Data::ResultSaved(of) => {
            EventData::ResultSaved { previous: of.previous.map(Seq), saved: to_saved_result(of.saved)? }
        }
        Data::TaskSuspended(of) => EventData::TaskSuspended {
            previous: of.previous.map(Seq),
            name: of.name,
            signal: of.signal,
            until: of.until.map(Timestamp),
        },
        Data::TaskResumed(of) => {
            EventData::TaskResumed { previous: Seq(of.previous), name: of.name, signal: of.signal.map(Seq) }
        }
        Data::TaskRenewed(input) => EventData::TaskRenewed { input },
        Data::WaitOpened(wait) => EventData::WaitOpened(Box::new(waits::decode_new(wait)?)),
        Data::TaskWaiting(of) => EventData::TaskWaiting { previous: of.previous.map(Seq), closed: of.closed },
        Data::TaskWoken(_) => EventData::TaskWoken,
        Data::StepSkipped(_) => EventData::StepSkipped,
        Data::BranchChosen(case) => EventData::BranchChosen { case: case.value.map(to_u16).transpose()? },
        Data::Forked(_) => EventData::Forked,
        Data::MapExpanded(count) => EventData::MapExpanded { count },
        Data::IterationStarted(iteration) => EventData::IterationStarted { iteration },
        Data::RecoveryStarted(recovery) => EventData::RecoveryStarted { recovery },
        Data::ItemFailed(index) => EventData::ItemFailed { index },
        Data::WaitStarted(wait) => EventData::WaitStarted { until: wait.until.map(Timestamp) },
        Data::SignalReceived(signal) => {
            EventData::SignalReceived { name: signal.name, payload: signal.payload, id: to_u128(&signal.id)? }
        }
        Data::ApprovalDecided(decided) => EventData::ApprovalDecided {
            decision: decided.decision,
            value: decided.value,
            reason: decided.reason,
            by: decided.by,
            approver: decided.approver.map(|of| decode_approver(*of)),
            question: decided.question.map(Seq),
        },
        Data::ApprovalGiven(given) => EventData::ApprovalGiven {
            approver: decode_approver(*given.approver.ok_or_else(|| missing("an approver"))?),
            previous: given.previous.map(Seq),
        },
        Data::StepRedispatched(dispatch) => EventData::StepRedispatched { dispatch: Dispatch(dispatch) },
        Data::StepSuspected(end) => EventData::StepSuspected { end: to_unclean_end(end) },
        Data::SessionCompleted(used) => EventData::SessionCompleted { usage: to_usage(Some(used)) },
        Data::SessionFailed(why) => EventData::SessionFailed { failure: to_failure(Some(why))? },
        Data::SessionCanceled(reason) => EventData::SessionCanceled { reason },
        Data::ChildStarted(of) => {
            EventData::ChildStarted { child: to_session(&of.child)?, workflow: of.workflow, again: of.again }
        }
        Data::SessionPaused(of) => {
            EventData::SessionPaused { reason: decode_reason(of.reason)?, until: of.until.map(Timestamp) }
        }
        Data::SessionResumed(of) => {
            EventData::SessionResumed { by: of.by, raise: Box::new(to_limits(of.raise)) }
        }
        Data::SessionRetried(_) => EventData::SessionRetried,
        Data::SessionQueued(of) => EventData::SessionQueued { lock: of.lock, until: of.until.map(Timestamp) },
        Data::SessionCorrected(hash) => EventData::SessionCorrected { definition: to_digest(&hash)? },
        Data::SessionAdmitted(_) => EventData::SessionAdmitted,
        Data::SessionImported(of) => EventData::SessionImported {
            origin: to_session(&of.origin)?,
            events: of.events,
            inherits: of.inherits,
        },
    })
}
