//! Parts shared by several records.

use ids::{Digest, Epoch, NodeId, ScopeId, SessionId, StartNumber, StepId};
use machine::{
    CachedAnswer, Call, Charge, Durability, Failure, FailureClass, Idempotency, OnExceeded, OwnershipRow,
    Pricing, Report, SavedResult, SessionLimits, TokenDetails, UncleanEnd, Usage,
};

use super::{missing, waits};
use bytes::Bytes;
use proto::{envelope::Error, storage};

pub(super) const SESSION_LEN: usize = 20;

pub(super) fn session_bytes(id: SessionId) -> [u8; SESSION_LEN] {
    let mut bytes = [0; SESSION_LEN];
    bytes[..2].copy_from_slice(&id.region().0.to_be_bytes());
    bytes[2..4].copy_from_slice(&id.shard().0.to_be_bytes());
    bytes[4..].copy_from_slice(&id.unique().to_be_bytes());
    bytes
}

pub(super) fn session(id: SessionId) -> Bytes {
    Bytes::copy_from_slice(&session_bytes(id))
}

pub(super) fn to_session(bytes: &[u8]) -> Result<SessionId, Error> {
    let bytes: &[u8; SESSION_LEN] = bytes.try_into().map_err(|_| missing("a session id"))?;
    let [r0, r1, s0, s1, unique @ ..] = *bytes;
    let (region, shard) = (u16::from_be_bytes([r0, r1]), u16::from_be_bytes([s0, s1]));
    SessionId::from_parts(region, shard, u128::from_be_bytes(unique)).ok_or_else(|| missing("a session id"))
}

pub(super) fn digest(digest: Digest) -> Bytes {
    Bytes::copy_from_slice(&digest.0)
}

pub(super) fn to_digest(bytes: &[u8]) -> Result<Digest, Error> {
    bytes.try_into().map(Digest).map_err(|_| missing("a digest"))
}

pub(super) fn to_u128(bytes: &[u8]) -> Result<u128, Error> {
    bytes.try_into().map(u128::from_be_bytes).map_err(|_| missing("a 16-byte id"))
}

/// A 16-byte number of which 0 is not stored.
pub(super) fn optional_u128(number: u128) -> Bytes {
    if number == 0 { Bytes::new() } else { Bytes::copy_from_slice(&number.to_be_bytes()) }
}

pub(super) fn to_optional_u128(bytes: &[u8]) -> Result<u128, Error> {
    if bytes.is_empty() { Ok(0) } else { to_u128(bytes) }
}

pub(super) fn to_u16(number: u32) -> Result<u16, Error> {
    u16::try_from(number).map_err(|_| Error::Body(format!("{number} does not fit in 16 bits")))
}

pub(super) fn step(step: StepId) -> storage::StepId {
    storage::StepId { scope: step.scope.0, node: step.node.into() }
}

pub(super) fn to_step(step: storage::StepId) -> Result<StepId, Error> {
    Ok(StepId::new(ScopeId(step.scope), to_u16(step.node)?))
}

pub(super) fn to_step_option(step: Option<storage::StepId>) -> Result<Option<StepId>, Error> {
    step.map(to_step).transpose()
}

pub(super) fn failure(failure: &Failure) -> storage::Failure {
    let class = match failure.class {
        FailureClass::Transient => 0,
        FailureClass::Permanent => 1,
        FailureClass::Limit => 2,
    };
    storage::Failure { class, code: failure.code.clone(), message: failure.message.clone() }
}

pub(super) fn to_failure(failure: Option<storage::Failure>) -> Result<Failure, Error> {
    let failure = failure.ok_or_else(|| missing("a failure"))?;
    let class = match failure.class {
        0 => FailureClass::Transient,
        1 => FailureClass::Permanent,
        2 => FailureClass::Limit,
        _ => return Err(missing("a failure's class")),
    };
    Ok(Failure { class, code: failure.code, message: failure.message })
}

pub(super) fn saved_result(saved: &SavedResult) -> storage::SavedResult {
    let result = match &saved.result {
        Ok(output) => storage::saved_result::Result::Output(output.clone()),
        Err(why) => storage::saved_result::Result::Failure(failure(why)),
    };
    let part = saved.part.as_deref().map(waits::encode_part);
    storage::SavedResult { name: saved.name.clone(), result: Some(result), part }
}

pub(super) fn to_saved_result(saved: Option<storage::SavedResult>) -> Result<SavedResult, Error> {
    let storage::SavedResult { name, result, part } = saved.ok_or_else(|| missing("a saved result"))?;
    let result = match result.ok_or_else(|| missing("a saved result"))? {
        storage::saved_result::Result::Output(output) => Ok(output),
        storage::saved_result::Result::Failure(why) => Err(to_failure(Some(why))?),
    };
    Ok(SavedResult { name, result, part: part.map(|part| waits::decode_part(*part)).transpose()? })
}

pub(super) fn usage(usage: Usage) -> storage::Usage {
    storage::Usage {
        tokens_in: usage.tokens_in,
        tokens_out: usage.tokens_out,
        cost_microusd: usage.cost_microusd,
    }
}

pub(super) fn to_usage(usage: Option<storage::Usage>) -> Usage {
    let usage = usage.unwrap_or_default();
    Usage { tokens_in: usage.tokens_in, tokens_out: usage.tokens_out, cost_microusd: usage.cost_microusd }
}

fn token_details(details: TokenDetails) -> Option<storage::Counted> {
    let TokenDetails { cached, cache_written, reasoning, estimated } = details;
    (details != TokenDetails::default()).then_some(storage::Counted {
        cached,
        cache_written,
        reasoning,
        estimated,
    })
}

fn to_token_details(counted: Option<storage::Counted>) -> TokenDetails {
    let storage::Counted { cached, cache_written, reasoning, estimated } = counted.unwrap_or_default();
    TokenDetails { cached, cache_written, reasoning, estimated }
}

pub(super) fn charge(charge: Charge) -> storage::Charge {
    storage::Charge {
        usage: Some(usage(charge.usage)),
        counted: token_details(charge.token_details),
        pricing: charge.pricing as u32,
        is_interrupted: charge.is_interrupted,
    }
}

pub(super) fn to_charge(charge: storage::Charge) -> Result<Charge, Error> {
    let pricing = Pricing::ALL.into_iter().find(|&pricing| pricing as u32 == charge.pricing);
    Ok(Charge {
        usage: to_usage(charge.usage),
        token_details: to_token_details(charge.counted),
        pricing: pricing.ok_or_else(|| missing("a charge's pricing"))?,
        is_interrupted: charge.is_interrupted,
    })
}

pub(super) fn call(call: &Call) -> storage::Call {
    storage::Call {
        provider: call.provider.clone(),
        model: call.model.clone(),
        latency_ms: call.latency_ms,
        failure: call.failure.as_ref().map(failure),
        answer: call.answer.clone(),
        adjustments: call.adjustments.clone(),
        charge: call.charge.map(charge),
    }
}

pub(super) fn to_calls(calls: Vec<storage::Call>) -> Result<Vec<Call>, Error> {
    let calls = calls.into_iter().map(|call| {
        let storage::Call { provider, model, latency_ms, failure, answer, adjustments, charge } = call;
        let failure = failure.map(|failure| to_failure(Some(failure))).transpose()?;
        let charge = charge.map(to_charge).transpose()?;
        Ok(Call { provider, model, latency_ms, failure, answer, adjustments, charge })
    });
    calls.collect()
}

pub(super) fn report(report: &Report) -> Box<storage::Report> {
    Box::new(storage::Report {
        provider: report.provider.clone(),
        model: report.model.clone(),
        usage: Some(usage(report.usage)),
        calls: report.calls.iter().map(call).collect(),
        simulated: report.simulated,
        counted: token_details(report.token_details),
        cached: report
            .cached
            .map(|CachedAnswer { age_ms, saved_microusd }| storage::CachedAnswer { age_ms, saved_microusd }),
        transcript: report.transcript.clone(),
        counted_keys: report.counted_keys.clone(),
    })
}

pub(super) fn to_report(report: Option<Box<storage::Report>>) -> Result<Option<Box<Report>>, Error> {
    let Some(report) = report else { return Ok(None) };
    Ok(Some(Box::new(Report {
        provider: report.provider,
        model: report.model,
        usage: to_usage(report.usage),
        calls: to_calls(report.calls)?,
        simulated: report.simulated,
        token_details: to_token_details(report.counted),
        cached: report.cached.map(|of| CachedAnswer { age_ms: of.age_ms, saved_microusd: of.saved_microusd }),
        transcript: report.transcript,
        counted_keys: report.counted_keys,
    })))
}

pub(super) fn limits(limits: &SessionLimits) -> storage::Limits {
    storage::Limits {
        steps: limits.steps,
        tokens: limits.tokens,
        cost_microusd: limits.cost_microusd,
        iterations: limits.iterations,
        duration_ms: limits.duration_ms,
        bytes: limits.bytes,
        pauses: limits.on_exceeded.map(|policy| policy == OnExceeded::Pause),
        decide_within_ms: limits.decide_within_ms,
    }
}

pub(super) fn to_limits(limits: Option<storage::Limits>) -> SessionLimits {
    let limits = limits.unwrap_or_default();
    SessionLimits {
        steps: limits.steps,
        tokens: limits.tokens,
        cost_microusd: limits.cost_microusd,
        iterations: limits.iterations,
        duration_ms: limits.duration_ms,
        bytes: limits.bytes,
        on_exceeded: limits.pauses.map(|pauses| if pauses { OnExceeded::Pause } else { OnExceeded::Stop }),
        decide_within_ms: limits.decide_within_ms,
    }
}

pub(super) fn labels(labels: &[(String, String)]) -> Vec<storage::Label> {
    labels.iter().map(|(key, value)| storage::Label { key: key.clone(), value: value.clone() }).collect()
}

pub(super) fn to_labels(labels: Vec<storage::Label>) -> Vec<(String, String)> {
    labels.into_iter().map(|label| (label.key, label.value)).collect()
}

pub(super) fn durability(durability: Durability) -> u32 {
    match durability {
        Durability::Local => 0,
        Durability::Geo => 1,
    }
}

pub(super) fn to_durability(durability: u32) -> Result<Durability, Error> {
    match durability {
        0 => Ok(Durability::Local),
        1 => Ok(Durability::Geo),
        _ => Err(missing("a durability")),
    }
}

pub(super) fn idempotency(idempotency: &Idempotency) -> storage::Idempotency {
    storage::Idempotency {
        lock_key: idempotency.lock_key.clone(),
        key: idempotency.key.clone(),
        fingerprint: digest(idempotency.fingerprint),
    }
}

pub(super) fn to_idempotency(
    idempotency: Option<storage::Idempotency>,
) -> Result<Option<Idempotency>, Error> {
    let Some(idempotency) = idempotency else { return Ok(None) };
    Ok(Some(Idempotency {
        lock_key: idempotency.lock_key,
        key: idempotency.key,
        fingerprint: to_digest(&idempotency.fingerprint)?,
    }))
}

pub(super) fn unclean_end(end: UncleanEnd) -> storage::UncleanEnd {
    storage::UncleanEnd { node: end.node.0, start: end.start.0 }
}

pub(super) fn to_unclean_end(end: storage::UncleanEnd) -> UncleanEnd {
    UncleanEnd { node: NodeId(end.node), start: StartNumber(end.start) }
}

pub(super) fn ownership(row: OwnershipRow) -> storage::OwnershipRow {
    let OwnershipRow { owner, epoch, begun, alone, is_short } = row;
    let id = |cluster: u128| cluster.to_be_bytes().to_vec().into();
    let alone = alone.map(id).unwrap_or_default();
    storage::OwnershipRow { owner: id(owner), epoch: epoch.0, begun: begun.0, alone, short: is_short }
}

pub(super) fn to_ownership(row: &storage::OwnershipRow) -> Result<OwnershipRow, Error> {
    let alone = (!row.alone.is_empty()).then(|| to_u128(&row.alone)).transpose()?;
    let (owner, epoch, begun) = (to_u128(&row.owner)?, Epoch(row.epoch), Epoch(row.begun));
    Ok(OwnershipRow { owner, epoch, begun, alone, is_short: row.short })
}
