//! Conversions between the messages of the gRPC API and the types of the sessions.

use ::api::{
    ApiError, approvals, error,
    events::Event,
    sessions::{Summary, default_limit, durability, on_exceeded},
    sizes,
};
use ids::TraceContext;
use machine::{SessionLimits, limits::VALUE_BYTES_MAX};
use offload::offload;
use prost::Message;
use proto::api;
use serde::Serialize;
use serde_json::Value;
use service::starts::{BeginFields, Start};
use workflow::payload::Payload;

/// Refuses a request that is too large apart from its value.
pub(super) fn check_rest(request: &impl Message, name: &str, value: &str) -> Result<(), ApiError> {
    if request.encoded_len() - value.len() > sizes::MESSAGE_BYTES_MAX {
        return Err(sizes::too_large(&format!("the message without `{name}`"), sizes::MESSAGE_BYTES_MAX));
    }
    Ok(())
}

/// Checks a value of any size.
pub(super) fn parse_value(what: &str, text: String) -> Result<Payload, ApiError> {
    if text.len() <= VALUE_BYTES_MAX {
        return parse_json(what, &text).map(Payload::Parsed);
    }
    crate::decoding::charge(text.len())?;
    let read = offload(text.len(), || Payload::read(text.into()));
    read.map_err(|error| ApiError::from_json(what, &error))
}

pub(super) fn parse_json(what: &str, text: &str) -> Result<Value, ApiError> {
    if text.is_empty() {
        return Ok(Value::Null);
    }
    let bytes = workflow::footprint::check(text.as_bytes())
        .map_err(|large| ApiError::from_footprint(what, &large))?;
    crate::decoding::charge(bytes)?;
    workflow::json::parse(text.as_bytes()).map_err(|error| ApiError::from_json(what, &error))
}

pub(super) fn parse_start(
    caller: &auth::Principal,
    request: api::StartSessionRequest,
    trace: Option<TraceContext>,
) -> Result<Start, ApiError> {
    check_rest(&request, "input_json", &request.input_json)?;
    let given = [request.workflow, request.workflow_source, request.queue].map(optional);
    let workflow = crate::rights::workflow(caller, given)?.ok_or_else(|| {
        ApiError::invalid("expected exactly one of `workflow`, `workflow_source` and `queue`")
    })?;
    let number = |number: u64| Some(number).filter(|number| *number > 0);
    let begin = BeginFields {
        conversation: request.conversation,
        lock_key: optional(request.lock_key),
        lock_limit: number(request.lock_limit.into()),
        lock_hold_ms: number(request.lock_hold_ms.into()),
        if_locked: optional(request.if_locked),
        priority: optional(request.priority),
        delay_ms: number(request.delay_ms),
        start_at: optional(request.start_at),
        fairness_key: optional(request.fairness_key),
        fairness_weight: number(request.fairness_weight.into()),
        budget_key: request.budget_key,
        budget_period_ms: request.budget_period_ms,
        fixed_input: None,
    };
    Ok(Start {
        workflow,
        input: parse_value("input_json", request.input_json)?,
        id: None,
        idempotency_key: optional(request.idempotency_key),
        begin: begin.parse()?,
        labels: request.labels.into_iter().collect(),
        limits: request.budget.map(to_limits).transpose()?.unwrap_or_default(),
        durability: durability(optional(request.durability).as_deref())?,
        trace,
        is_outside_home_region: false,
        starter: None,
    })
}

pub(super) fn optional(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// The page size of a request, or the default one.
pub(super) fn page_size(limit: u32) -> usize {
    if limit == 0 { default_limit() } else { limit as usize }
}

pub(super) fn to_limits(budget: api::Budget) -> Result<SessionLimits, ApiError> {
    let api::Budget {
        steps,
        iterations,
        tokens,
        cost_microusd,
        duration_ms,
        on_exceeded: policy,
        decide_within_ms,
    } = budget;
    let on_exceeded = on_exceeded(optional(policy).as_deref())?;
    Ok(SessionLimits {
        steps,
        tokens,
        cost_microusd,
        iterations,
        duration_ms,
        on_exceeded,
        decide_within_ms,
        bytes: 0,
    })
}

pub(super) fn to_raise(raise: api::Raise) -> SessionLimits {
    let api::Raise { steps, iterations, tokens, cost_microusd, duration_ms } = raise;
    SessionLimits { steps, tokens, cost_microusd, iterations, duration_ms, ..SessionLimits::default() }
}

/// A value as the JSON that the HTTP API returns.
pub(super) fn to_json(value: &impl Serialize) -> Result<String, ApiError> {
    serde_json::to_string(value).map_err(|error| ApiError::new(error::INTERNAL, error.to_string()))
}

pub(super) fn to_text(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// `json` is the session as returned by the HTTP API.
pub(super) fn to_session(session: &Summary, json: String) -> api::Session {
    api::Session {
        id: session.id.to_string(),
        status: session.status.name().to_owned(),
        workflow: session.workflow.clone(),
        created_at: session.created_at.to_string(),
        ended_at: to_text(session.ended_at),
        json,
    }
}

pub(super) fn to_event(event: &Event, data_json: String) -> api::Event {
    api::Event {
        seq: event.seq,
        at: event.at.to_string(),
        r#type: event.kind.to_string(),
        step: event.step.clone().unwrap_or_default(),
        data_json,
        hash: event.hash.to_string(),
    }
}

pub(super) fn parse_decision(
    decision: &str,
    value: Option<Payload>,
    reason: String,
) -> Result<machine::Decision, ApiError> {
    approvals::decision(if decision.is_empty() { "approve" } else { decision }, value, reason)
}

pub(super) fn to_stream_item(item: ::api::stream::StreamItem) -> api::StreamItem {
    let ::api::stream::StreamItem {
        id,
        r#type,
        step,
        dispatch,
        kind,
        offset,
        text,
        reason,
        seq,
        turn,
        status,
        agent,
        call,
        tool,
        tool_call,
        arguments,
        result,
        failed,
        prompt,
        value,
        digest,
        until,
        decision,
    } = item;
    let [kind, reason, status] = [kind, reason, status].map(|word| word.map(String::from));
    api::StreamItem {
        id,
        r#type: r#type.into(),
        step,
        dispatch,
        kind,
        offset,
        text,
        reason,
        seq,
        turn,
        status,
        agent,
        call,
        tool,
        tool_call,
        arguments,
        result,
        failed,
        prompt,
        value,
        digest,
        until,
        decision,
    }
}
