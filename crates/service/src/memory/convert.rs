//! Checks the requests about agent memory, and converts between the types of the API and those that are stored.

use api::{
    ApiError, Result,
    memory::{NewRecord, Preset, RECORDS_MAX, Record, RecordMatch, SearchBody, Settings, VerifiedMemory},
};
use ids::Timestamp;
use machine::{MemoryPolicy, MemoryRow, NewMemory};
use memory::{Match, Query, Verified};
use serde_json::json;
use workflow::MemoryLife;

/// The settings of a namespace after a change of some.
pub(super) fn policy(before: MemoryPolicy, settings: &Settings) -> Result<MemoryPolicy> {
    let preset = settings.preset.map_or(before, Preset::policy);
    check_limit(settings.limit)?;
    check_share("min_score", settings.min_score.unwrap_or_default())?;
    Ok(MemoryPolicy {
        short_term_ms: settings.short_term_ms.unwrap_or(preset.short_term_ms),
        long_term_ms: settings.long_term_ms.unwrap_or(preset.long_term_ms),
        retention_ms: settings.retention_ms.unwrap_or(before.retention_ms),
        half_life_ms: settings.half_life_ms.unwrap_or(preset.half_life_ms),
        limit: settings.limit.and_then(|limit| u16::try_from(limit).ok()).unwrap_or(preset.limit),
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 1,000")]
        min_score: settings.min_score.map_or(before.min_score, |score| (score * 1_000.0).round() as u16),
    })
}

pub(super) fn new_memory(record: NewRecord) -> Result<NewMemory> {
    let NewRecord { key, content, metadata, importance, reason, long_term, ttl_ms, expires_at, if_version } =
        record;
    check_share("importance", importance)?;
    if expires_at.is_some() && (reason.is_some() || long_term.is_some() || ttl_ms > 0) {
        return Err(ApiError::invalid(
            "expires_at: it decides the life, so leave out reason, long_term and ttl_ms",
        ));
    }
    let expires_at = expires_at.as_deref().map(expiry).transpose()?;
    let key = key.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
    let metadata = metadata.unwrap_or_else(|| json!({})).to_string().into();
    let life = MemoryLife { importance, reason, long_term, ttl_ms };
    Ok(NewMemory { expires_at, if_version, ..life.record(key, content, metadata) })
}

fn expiry(text: &str) -> Result<Timestamp> {
    if text == NewRecord::NEVER {
        return Ok(NewMemory::NEVER);
    }
    let time = text.parse::<jiff::Timestamp>().map_err(|_| {
        ApiError::invalid(
            "expires_at: expected a time with its offset, such as 2030-01-31T12:00:00Z, or `never`",
        )
    })?;
    Ok(Timestamp(u64::try_from(time.as_microsecond()).unwrap_or(0)))
}

/// Comes as close to a record's expiry as a shard can that lacks `Feature::MemoryExpiry`: up to 65 times the longer
/// term of the namespace.
pub(super) fn approximate_expiry(record: &mut NewMemory, policy: MemoryPolicy, now: Timestamp) {
    let Some(at) = record.expires_at.take() else { return };
    // A term of 0 has no limit.
    record.long_term = policy.long_term_ms.wrapping_sub(1) >= policy.short_term_ms.wrapping_sub(1);
    record.weight = u16::MAX;
    record.ttl_ms =
        if at == NewMemory::NEVER { 0 } else { at.as_millis().saturating_sub(now.as_millis()).max(1) };
}

pub(super) fn query(search: SearchBody) -> Result<Query> {
    let SearchBody { text, prefix, context, metadata, limit, min_score, half_life_ms } = search;
    check_limit(limit)?;
    check_share("min_score", min_score.unwrap_or_default())?;
    Ok(Query { text, prefix, context, metadata, limit, min_score, half_life_ms })
}

/// Checks the maximum number of records that a search finds, if there is one.
fn check_limit(limit: Option<usize>) -> Result<()> {
    match limit {
        Some(limit) if !(1..=RECORDS_MAX).contains(&limit) => {
            Err(ApiError::invalid(format!("limit: expected 1 to {RECORDS_MAX}, found {limit}")))
        }
        _ => Ok(()),
    }
}

/// Checks a number from 0 to 1.
fn check_share(name: &str, share: f64) -> Result<()> {
    if (0.0..=1.0).contains(&share) {
        return Ok(());
    }
    Err(ApiError::invalid(format!("{name}: expected 0 to 1, found {share}")))
}

/// Converts a row by way of the record that workflows see, so that clients see the same fields.
pub(crate) fn record(key: String, row: &MemoryRow) -> Record {
    let memory::Record { key, version, content, metadata, importance, written_at, expires_at, score: _ } =
        memory::Record::new(key, row);
    Record { key, version, content, metadata, importance, written_at, expires_at }
}

pub(super) fn record_match(found: Match) -> RecordMatch {
    RecordMatch { record: record(found.key, &found.record), score: found.score }
}

pub(super) fn verified(verified: Verified) -> VerifiedMemory {
    VerifiedMemory {
        records: verified.records,
        in_redis: verified.in_redis,
        wrong: verified.wrong.len() as u64,
        wrong_keys: verified.wrong.into_iter().take(RECORDS_MAX).collect(),
        compared: verified.compared,
        skipped: verified.skipped.map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_becomes_a_limit_of_the_longer_term_before_the_upgrade_is_finalized() {
        let life = |short_term_ms, long_term_ms, expires_at: &str| {
            let record = NewRecord { expires_at: Some(expires_at.into()), ..NewRecord::default() };
            let mut record = new_memory(record).unwrap();
            let policy = MemoryPolicy { short_term_ms, long_term_ms, ..MemoryPolicy::default() };
            approximate_expiry(&mut record, policy, Timestamp::from_millis(1_000));
            assert_eq!((record.expires_at, record.weight), (None, u16::MAX));
            (record.long_term, record.ttl_ms)
        };
        assert_eq!(life(1, 2, "1970-01-01T00:01:00Z"), (true, 59_000));
        assert_eq!(life(0, 2, "never"), (false, 0));
        assert_eq!(life(1, 0, "1970-01-01T00:00:00Z"), (true, 1));
    }
}
