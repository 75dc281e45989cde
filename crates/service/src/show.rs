//! Builds what clients see from the rows of a session.

use std::sync::Arc;

use api::{
    Text,
    events::Event,
    sessions::{Charge, Failure, Pause, SessionUsage, Summary, Tokens},
};
use bytes::Bytes;
use ids::{Digest, Seq, SessionId, StepId, Timestamp};
use machine::{
    Approver, Definition, EventData, FailureClass, Key, NewWait, NodeKind, Read, Report, Row, SavedResult,
    SessionRow, StepDetail, StepRow, StepStatus, TokenDetails, Usage, Wait, WaitKind,
};
use serde_json::{Value, json};

use crate::large_values;

/// Size at which a page of calls or exchanges ends, in bytes that were read.
pub(crate) const PAGE_BYTES: usize = 1 << 20;
/// Size above which a text is shortened, unless all of it is asked for, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 16 << 10;

/// What a waiting step waits for, given the signal and the approval that it needs.
pub(crate) fn waits_for((signal, approval): (Option<&str>, bool), until: Option<Timestamp>) -> String {
    let what = match signal {
        Some(name) => match machine::update_name(name) {
            Some(name) => format!("update `{name}`"),
            None => format!("signal `{name}`"),
        },
        None if approval => "an approval".to_owned(),
        None => "its timer".to_owned(),
    };
    until.map_or_else(|| what.clone(), |until| format!("{what}, until {until}"))
}

/// What a task with several waits is waiting for.
pub(crate) fn waits_for_any(row: &StepRow) -> String {
    /// Number of waits that are named.
    const NAMED_MAX: usize = 5;
    let open: Vec<_> = row.waits.iter().filter(|wait| wait.answered.is_none()).collect();
    let named = open.iter().take(NAMED_MAX).map(|wait| match &wait.kind {
        WaitKind::Timer => waits_for((None, false), wait.until),
        WaitKind::Signal(name) => waits_for((Some(name), false), wait.until),
        WaitKind::Question => waits_for((None, true), wait.until),
        WaitKind::Child(child) => format!("its child, session {child}"),
    });
    let others = (open.len() > NAMED_MAX).then(|| format!("any of {} more", open.len() - NAMED_MAX));
    named.chain(others).collect::<Vec<_>>().join("; or ")
}

/// The signal that a step waits for, and whether it waits for an approval.
pub(crate) fn needs(
    view: &impl Read,
    definition: &Definition,
    (id, step): (SessionId, StepId),
    row: &StepRow,
) -> (Option<String>, bool) {
    let Some(node) = definition.nodes.get(usize::from(step.node)) else { return (None, false) };
    match &node.kind {
        NodeKind::Wait(Wait::Signal { name, .. }) => (Some(name.clone()), false),
        // Until then its `when` may skip it, and no decision is accepted.
        NodeKind::Wait(Wait::Approval { .. }) => (None, row.status == StepStatus::Waiting),
        NodeKind::Task { .. } if row.status == StepStatus::Waiting => {
            let StepDetail::Saved { last, .. } = row.detail else { return (None, false) };
            match view.event(id, last).map(|event| event.data) {
                Some(EventData::TaskSuspended { signal, .. }) => (signal, false),
                _ => {
                    let signal = |kind: &WaitKind| match kind {
                        WaitKind::Signal(name) if !machine::is_reserved_signal(name) => Some(name.clone()),
                        _ => None,
                    };
                    (row.waits.iter().find_map(|wait| signal(&wait.kind)), false)
                }
            }
        }
        NodeKind::Wait(Wait::Timer { .. })
        | NodeKind::Task { .. }
        | NodeKind::Work
        | NodeKind::Agent { .. }
        | NodeKind::Memory
        | NodeKind::Call
        | NodeKind::Child
        | NodeKind::Branch { .. }
        | NodeKind::Fork { .. }
        | NodeKind::Map { .. }
        | NodeKind::Loop { .. } => (None, false),
    }
}

/// Size of the part of an unusable answer that lists of steps show, in bytes. The step's event has all of it.
const ANSWER_EXCERPT_BYTES: usize = 1024;

pub(crate) fn failure_of(view: &impl Read, id: SessionId, seq: Seq) -> Option<Failure> {
    let data = view.event(id, seq)?.data;
    let (EventData::StepFailed { failure, .. } | EventData::StepDeferred { failure, .. }) = &data else {
        return None;
    };
    let answer = data.report().and_then(Report::unusable_answer);
    let answer = answer.map(|answer| machine::excerpt(answer, ANSWER_EXCERPT_BYTES));
    Some(Failure { answer, ..to_failure(failure) })
}

/// The unusable answer because of which a session has failed.
pub(crate) fn unusable_answer(view: &impl Read, id: SessionId, session: &SessionRow) -> Option<String> {
    let error = session.error.as_ref()?;
    match view.event(id, view.step(id, error.step?)?.failed?)?.data {
        EventData::StepFailed { failure, report, .. } if failure.code == error.failure.code => {
            report?.unusable_answer().map(str::to_owned)
        }
        _ => None,
    }
}

/// What a session has used together with its descendants.
pub(crate) fn usage(row: &SessionRow) -> SessionUsage {
    let machine::SessionUsage { steps, models, .. } = row.total_usage();
    let Usage { tokens_in, tokens_out, cost_microusd } = models;
    SessionUsage { steps, tokens_in, tokens_out, cost_microusd }
}

/// What the calls of a session itself have used. Its row also counts those that it has copied from an original.
pub(crate) fn own_usage(view: &impl Read, id: SessionId, row: &SessionRow) -> Usage {
    /// Number of events that are in memory at a time.
    const BATCH: usize = 64;
    let mut since_copy: Option<Usage> = None;
    let end = if row.usage.models == Usage::default() { Seq(0) } else { row.next_seq };
    for from in (0..end.0).step_by(BATCH) {
        for (_, found) in view.scan(&Key::Event(id, Seq(from)), &Key::Event(id, end), BATCH) {
            let Row::Event(event, _) = found else { continue };
            if matches!(event.data, EventData::SessionImported { .. }) {
                since_copy = Some(Usage::default());
            } else if let Some((sum, report)) = since_copy.as_mut().zip(event.data.report()) {
                *sum += report.usage;
            }
        }
    }
    let mut own = since_copy.unwrap_or(row.usage.models);
    own += row.stopped;
    own
}

pub(crate) fn summary(id: SessionId, row: Arc<SessionRow>) -> Summary {
    let row = Arc::unwrap_or_clone(row);
    let usage = usage(&row);
    let machine::Review { scores, trials, findings } = row.review.as_deref().cloned().unwrap_or_default();
    let is_compared = row.trial().is_some() || !trials.is_empty();
    Summary {
        scores: scores.into_iter().filter_map(score).collect(),
        trial: row.trial().map(|trial| api::sessions::Trial {
            original: Text(trial.original),
            findings: findings.into_iter().map(finding).collect(),
        }),
        trials: trials.into_iter().map(Text).collect(),
        working_ms: working_ms(&row).filter(|_| is_compared),
        parent: row.parent().map(|parent| Text(parent.session)),
        children: row.tree.as_ref().map(|tree| tree.children).filter(|children| *children > 0),
        paused: row.paused().map(Pause::from),
        id: Text(id),
        status: Text(row.status),
        workflow: row.workflow,
        version: Some(row.account.version).filter(|version| *version > 0),
        definition: Text(row.definition),
        durability: row.durability.name().into(),
        created_at: Text(row.created_at),
        updated_at: Text(row.updated_at),
        ended_at: row.ended_at.map(Text),
        labels: row.labels,
        events: row.next_seq.0,
        usage,
        own_usage: None,
        error: row.error.map(|error| to_failure(&error.failure)),
        progress: None,
    }
}

/// How long a session that has ended has run without waits for people.
pub(crate) fn working_ms(row: &SessionRow) -> Option<f64> {
    let has_clock = row.account.is_kept && row.status.is_ended();
    has_clock.then(|| std::time::Duration::from_micros(row.account.worked_micros).as_secs_f64() * 1e3)
}

/// `None` for one that is no number, as an imported history may have it.
fn score((score, at): (machine::Score, Timestamp)) -> Option<(String, api::sessions::Score)> {
    let machine::Score { name, value, comment, by } = score;
    Some((
        name,
        api::sessions::Score { value: serde_json::from_str(&value).ok()?, comment, by, at: Text(at) },
    ))
}

fn finding(machine::Finding { kind, name, input }: machine::Finding) -> api::sessions::Finding {
    api::sessions::Finding { kind: kind.into(), name, input }
}

pub(crate) fn to_failure(failure: &machine::Failure) -> Failure {
    let class = match failure.class {
        FailureClass::Transient => "transient",
        FailureClass::Permanent => "permanent",
        FailureClass::Limit => "limit",
    };
    Failure {
        class: class.into(),
        code: failure.code.clone(),
        message: failure.message.clone(),
        answer: None,
    }
}

pub(crate) fn tokens(report: &Report) -> Tokens {
    let TokenDetails { cached, cache_written, reasoning, estimated } = report.token_details;
    let Usage { tokens_in, tokens_out, .. } = report.usage;
    Tokens { tokens_in, tokens_out, cached, cache_written, reasoning, estimated }
}

fn report_json(report: &Report) -> Value {
    let call = |call: &machine::Call| {
        let mut json = json!({"provider": call.provider, "model": call.model, "latency_ms": call.latency_ms,
            "error": call.failure.as_ref().map(to_failure), "answer": call.answer,
            "adjustments": call.adjustments});
        if let Some(charge) = call.charge {
            json["charge"] = json!(Charge::from(charge));
        }
        json
    };
    let mut json = json!(tokens(report));
    json["provider"] = report.provider.as_str().into();
    json["model"] = report.model.as_str().into();
    json["simulated"] = report.simulated.into();
    json["cost_microusd"] = report.usage.cost_microusd.into();
    json["calls"] = report.calls.iter().map(call).collect();
    json["from_cache"] =
        report.cached.map(|hit| json!({"age_ms": hit.age_ms, "saved_microusd": hit.saved_microusd})).into();
    json
}

/// `path` is that of the step that the event is about. A large value is left as a placeholder.
pub(crate) fn event(event: &machine::Event, hash: Digest, path: Option<String>) -> Event {
    let (seq, at, kind) = (event.seq.0, Text(event.at), event.data.kind().into());
    Event { seq, at, kind, step: path, data: data_json(event), hash: Text(hash) }
}

fn with_approver(mut data: Value, approver: Option<&Approver>) -> Value {
    if let Some(Approver { subject, role, credential }) = approver {
        for (name, text) in [("subject", subject), ("role", role), ("credential", credential)] {
            data[name] = text.as_str().into();
        }
    }
    data
}

/// A value of the event `seq`.
pub(crate) fn parse_stored(value: &Bytes, seq: Seq) -> Value {
    match machine::is_chunked(value) {
        true => large_values::placeholder(seq),
        false => serde_json::from_slice::<Value>(value).unwrap_or(Value::Null),
    }
}

fn result_json(saved: &SavedResult, seq: Seq) -> Value {
    let parsed = |value: Option<&Bytes>| value.map(|value| parse_stored(value, seq));
    let error = saved.result.as_ref().err().map(to_failure);
    let mut json = json!({"name": saved.name, "output": parsed(saved.result.as_ref().ok()), "error": error});
    if let Some(part) = &saved.part {
        json["kind"] = Some(part.kind.as_str()).filter(|kind| !kind.is_empty()).into();
        json["input"] = parsed(part.input.as_ref()).into();
        json["duration_ms"] = part.duration_ms.into();
        json["error_data"] = parsed(part.failure_data.as_ref()).into();
        json["report"] = part.report.as_ref().map(report_json).into();
    }
    json
}

fn wait_json(wait: &NewWait, event: &machine::Event) -> Value {
    let mut json = match &wait.kind {
        WaitKind::Timer => json!({}),
        WaitKind::Signal(signal) => json!({"signal": signal}),
        WaitKind::Question => {
            json!({"prompt": wait.title, "value": wait.value.as_ref().map(|value| parse_stored(value, event.seq))})
        }
        WaitKind::Child(child) => json!({"child": child.to_string(), "workflow": wait.title, "again": false}),
    };
    if let Some(role) = &wait.role {
        json["role"] = role.as_str().into();
    }
    json["name"] = wait.name.as_str().into();
    json["until"] = wait.until(event.at).map(|at| at.to_string()).into();
    json
}

fn data_json(event: &machine::Event) -> Value {
    let parsed = |value: &Bytes| parse_stored(value, event.seq);
    match &event.data {
        EventData::SessionStarted { tenant, workflow, definition, input, .. } => json!({"tenant": tenant,
            "workflow": workflow, "definition": definition.to_string(), "input": parsed(input)}),
        EventData::SessionQueued { lock, until } => {
            json!({"lock_key": lock, "until": until.map(|at| at.to_string())})
        }
        EventData::StepCompleted { attempt, dispatch, started_at, output, report } => json!({
            "attempt": attempt.0, "dispatch": dispatch.0, "started_at": started_at.to_string(),
            "output": output.as_ref().map(parsed), "report": report.as_deref().map(report_json)}),
        EventData::StepFailed { attempt, dispatch, started_at, failure, report, retry_at } => json!({
            "attempt": attempt.0, "dispatch": dispatch.0, "started_at": started_at.to_string(),
            "error": to_failure(failure), "report": report.as_deref().map(report_json),
            "retry_at": retry_at.map(|at| at.to_string())}),
        EventData::StepDeferred { attempt, dispatch, failure, until } => json!({"attempt": attempt.0,
            "dispatch": dispatch.0, "error": to_failure(failure), "until": until.to_string()}),
        EventData::ToolsCalled { attempt, dispatch, started_at, turn, answer, report, .. } => {
            let answer: providers::Turn = serde_json::from_slice(answer).unwrap_or_default();
            let calls = answer.calls.iter();
            let calls = calls.map(|call| {
                let arguments: Value = serde_json::from_str(&call.arguments).unwrap_or_default();
                json!({"tool": call.tool, "arguments": arguments})
            });
            json!({"attempt": attempt.0, "dispatch": dispatch.0, "started_at": started_at.to_string(),
                "turn": turn, "text": answer.text, "calls": calls.collect::<Vec<_>>(),
                "report": report.as_deref().map(report_json)})
        }
        EventData::ResultSaved { saved, .. } => result_json(saved, event.seq),
        EventData::WaitOpened(wait) => wait_json(wait, event),
        EventData::TaskWaiting { closed, .. } => json!({"closed": closed}),
        EventData::TaskSuspended { name, signal, until, .. } => {
            json!({"name": name, "signal": signal, "until": until.map(|at| at.to_string())})
        }
        EventData::TaskResumed { name, signal, .. } => {
            json!({"name": name, "signal_seq": signal.map(|seq| seq.0)})
        }
        EventData::TaskRenewed { input } => json!({"input": parsed(input)}),
        EventData::BranchChosen { case } => json!({"case": case}),
        EventData::MapExpanded { count } => json!({"count": count}),
        EventData::IterationStarted { iteration } => json!({"iteration": iteration}),
        EventData::RecoveryStarted { recovery } => json!({"recovery": recovery}),
        EventData::ItemFailed { index } => json!({"index": index}),
        EventData::WaitStarted { until } => json!({"until": until.map(|at| at.to_string())}),
        EventData::SignalReceived { name, payload, .. } => json!({"name": name, "payload": parsed(payload)}),
        EventData::ApprovalDecided { decision, value, reason, by, approver, question } => {
            let value = value.as_ref().map(parsed);
            let mut data = json!({"decision": decision, "value": value, "reason": reason, "by": by});
            if let Some(question) = question {
                data["question_seq"] = question.0.into();
            }
            with_approver(data, approver.as_deref())
        }
        EventData::ApprovalGiven { approver, .. } => with_approver(json!({}), Some(&**approver)),
        EventData::StepRedispatched { dispatch } => json!({"dispatch": dispatch.0}),
        EventData::StepSuspected { end } => json!({"node": end.node.to_string(), "start": end.start.0}),
        EventData::ChildStarted { child, workflow, again } => {
            json!({"child": child.to_string(), "workflow": workflow, "again": again})
        }
        EventData::SessionPaused { reason, until } => json!({"reason": reason.code, "limit": reason.limit,
            "spent": reason.spent, "until": until.map(|at| at.to_string())}),
        EventData::SessionResumed { by, raise } => json!({"by": by, "raise": {"steps": raise.steps,
            "iterations": raise.iterations, "tokens": raise.tokens, "cost_microusd": raise.cost_microusd,
            "duration_ms": raise.duration_ms}}),
        EventData::SessionCompleted { usage } => json!({"tokens_in": usage.tokens_in,
            "tokens_out": usage.tokens_out, "cost_microusd": usage.cost_microusd}),
        EventData::SessionFailed { failure } => json!({"error": to_failure(failure)}),
        EventData::SessionCanceled { reason } => json!({"reason": reason}),
        EventData::SessionCorrected { definition } => json!({"definition": definition.to_string()}),
        EventData::SessionImported { origin, events, .. } => {
            json!({"origin": origin.to_string(), "events": events})
        }
        EventData::StepSkipped
        | EventData::Forked
        | EventData::TaskWoken
        | EventData::SessionRetried
        | EventData::SessionAdmitted => json!({}),
    }
}

/// Shortens each string within a value to `bytes_max`.
pub(crate) fn shorten(value: &mut Value, bytes_max: usize) {
    match value {
        Value::String(text) if text.len() > bytes_max => *text = machine::excerpt(text, bytes_max),
        Value::Array(items) => items.iter_mut().for_each(|item| shorten(item, bytes_max)),
        Value::Object(fields) => fields.values_mut().for_each(|field| shorten(field, bytes_max)),
        _ => {}
    }
}
