//! Histories in parts, imports in stages, and corrections.

use std::sync::Arc;

use bytes::Bytes;
use ids::{Digest, Seq, SessionId, Timestamp};
use machine::{Command, Corrections, HistoryHead, HistoryPart, ImportRow, ImportStage, event_digest};

use super::{
    admission::{lock, to_lock},
    common::{
        digest, durability, labels, limits, session, step, to_digest, to_durability, to_labels, to_limits,
        to_session, to_step,
    },
    event, missing,
};
use proto::{
    envelope::{self, Error, Kind},
    storage::{self, history_part::Start, import_stage, session_history::Items},
};

/// Encodes the head of a history for export.
#[must_use]
pub fn encode_history_head(head: &HistoryHead) -> Bytes {
    envelope::seal(Kind::HistoryHead, &encode_head(head))
}

/// Decodes the result of [`encode_history_head`].
///
/// # Errors
///
/// The bytes are not a head that this version knows.
pub fn decode_history_head(bytes: &[u8]) -> Result<HistoryHead, Error> {
    decode_head(Some(envelope::unseal(Kind::HistoryHead, bytes)?))
}

/// Encodes a part of a history for export.
#[must_use]
pub fn encode_history_part(part: &HistoryPart) -> Bytes {
    envelope::seal(Kind::HistoryPart, &encode_part(part))
}

/// Decodes the result of [`encode_history_part`].
///
/// # Errors
///
/// The bytes are not a part that this version knows, or its hash chain is broken.
pub fn decode_history_part(bytes: &[u8]) -> Result<HistoryPart, Error> {
    decode_part(envelope::unseal(Kind::HistoryPart, bytes)?)
}

fn digests(list: &[Digest]) -> Vec<Bytes> {
    list.iter().map(|&of| digest(of)).collect()
}

fn to_digests(list: &[Bytes]) -> Result<Vec<Digest>, Error> {
    list.iter().map(|bytes| to_digest(bytes)).collect()
}

fn encode_head(head: &HistoryHead) -> storage::HistoryHead {
    storage::HistoryHead {
        origin: session(head.origin),
        labels: labels(&head.labels),
        limits: Some(limits(&head.limits)),
        definition: digest(head.definition),
        events: head.events,
        digest: digest(head.digest),
        lock: head.lock.as_ref().map(lock),
        budgets: head.budgets.iter().map(super::key_budget::encode).collect(),
    }
}

fn decode_head(head: Option<storage::HistoryHead>) -> Result<HistoryHead, Error> {
    let head = head.ok_or_else(|| missing("the head of a history"))?;
    Ok(HistoryHead {
        origin: to_session(&head.origin)?,
        labels: to_labels(head.labels),
        limits: to_limits(head.limits),
        lock: head.lock.map(to_lock).transpose()?,
        budgets: super::key_budget::decode_imported(head.budgets)?,
        definition: to_digest(&head.definition)?,
        events: head.events,
        digest: to_digest(&head.digest)?,
    })
}

fn encode_part(part: &HistoryPart) -> storage::HistoryPart {
    let mut before = part.before;
    let events = part.events.iter().map(|of| {
        before = event_digest(before, of);
        event::encode(of, before)
    });
    let items = part.items.iter().map(|(of, items)| Items { step: Some(step(*of)), items: items.clone() });
    storage::HistoryPart {
        before: digest(part.before),
        events: events.collect(),
        items: items.collect(),
        started: part.started.iter().map(|(of, at)| Start { step: Some(step(*of)), at: at.0 }).collect(),
    }
}

fn decode_part(part: storage::HistoryPart) -> Result<HistoryPart, Error> {
    let before = to_digest(&part.before)?;
    let events = part.events.into_iter().map(event::decode).collect::<Result<Vec<_>, _>>()?;
    let first = events.first().map_or(0, |(event, _)| event.seq.0);
    if first.checked_add(events.len() as u64).is_none() {
        return Err(Error::Body(format!("no event has the number {first}")));
    }
    machine::chain(before, first, events.iter().map(|(event, digest)| (event, digest)))
        .map_err(|index| Error::Body(format!("hash chain is broken at event {}", first + index)))?;
    let required = |of: Option<storage::StepId>| to_step(of.ok_or_else(|| missing("a step"))?);
    let items = part.items.into_iter().map(|of| Ok((required(of.step)?, of.items)));
    let started = part.started.into_iter().map(|of| Ok((required(of.step)?, Timestamp(of.at))));
    Ok(HistoryPart {
        before,
        events: events.into_iter().map(|(event, _)| event).collect(),
        items: items.collect::<Result<_, Error>>()?,
        started: started.collect::<Result<_, Error>>()?,
    })
}

/// Approximate encoded size of a stage, given an allowance for each event.
pub(super) fn stage_len(stage: &ImportStage, event_bytes: usize) -> usize {
    match stage {
        ImportStage::Begin { head, .. } => {
            head.labels.iter().map(|(key, value)| key.len() + value.len()).sum()
        }
        ImportStage::Chunks(list) => list.len() * 34,
        ImportStage::Events(part) => {
            let events = part.events.iter().map(|event| event_bytes + HistoryPart::event_len(event));
            events.chain(part.items.values().flatten().map(Bytes::len)).sum()
        }
    }
}

pub(super) fn encode_stage(
    id: SessionId,
    tenant: &str,
    stage: &ImportStage,
    version: u32,
) -> storage::ImportStage {
    let stage = match stage {
        ImportStage::Begin { head, durability: needed } => import_stage::Stage::Begin(import_stage::Begin {
            head: Some(encode_head(head)),
            durability: durability(*needed),
        }),
        ImportStage::Chunks(list) => {
            import_stage::Stage::Chunks(import_stage::Chunks { digests: digests(list) })
        }
        ImportStage::Events(part) => import_stage::Stage::Events(encode_part(part)),
    };
    storage::ImportStage { session: session(id), tenant: tenant.to_owned(), stage: Some(stage), version }
}

pub(super) fn decode_stage(import: storage::ImportStage) -> Result<Command, Error> {
    let stage = match import.stage.ok_or_else(|| missing("a stage of an import"))? {
        import_stage::Stage::Begin(begin) => ImportStage::Begin {
            head: decode_head(begin.head)?,
            durability: to_durability(begin.durability)?,
        },
        import_stage::Stage::Chunks(chunks) => ImportStage::Chunks(to_digests(&chunks.digests)?),
        import_stage::Stage::Events(part) => ImportStage::Events(decode_part(part)?),
    };
    Ok(Command::Import {
        session: to_session(&import.session)?,
        tenant: import.tenant,
        stage: Arc::new(stage),
        version: import.version,
    })
}

pub(super) fn encode_row(row: &ImportRow) -> storage::ImportRow {
    storage::ImportRow {
        tenant: row.tenant.clone(),
        head: Some(encode_head(&row.head)),
        durability: durability(row.durability),
        next: row.next.0,
        chain: digest(row.chain),
        definitions: digests(&row.definitions),
        chunks: row.chunks,
        expires_at: row.expires_at.map(|at| at.0),
    }
}

pub(super) fn decode_row(row: storage::ImportRow) -> Result<ImportRow, Error> {
    Ok(ImportRow {
        tenant: row.tenant,
        head: decode_head(row.head)?,
        durability: to_durability(row.durability)?,
        next: Seq(row.next),
        chain: to_digest(&row.chain)?,
        definitions: to_digests(&row.definitions)?,
        chunks: row.chunks,
        expires_at: row.expires_at.map(Timestamp),
    })
}

pub(super) fn encode_corrections(corrections: &Corrections) -> storage::Corrections {
    storage::Corrections {
        definitions: digests(&corrections.definitions),
        limits: Some(limits(&corrections.limits)),
    }
}

pub(super) fn decode_corrections(corrections: storage::Corrections) -> Result<Arc<Corrections>, Error> {
    let storage::Corrections { definitions, limits } = corrections;
    Ok(Arc::new(Corrections { definitions: to_digests(&definitions)?, limits: to_limits(limits) }))
}
