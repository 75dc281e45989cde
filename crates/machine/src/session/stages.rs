//! `Import`: rebuilds a session in stages, each of which is bounded. Since feature level 4.
//!
//! - **Invariant:** before its last stage, an import has no session row, no pending work and no timer but that of its
//!   own removal.
//! - **Invariant:** after the last stage, the tables are as `ImportSession` would have left them.

use alloc::{boxed::Box, sync::Arc, vec, vec::Vec};

use ids::{Digest, Seq, SessionId, Timestamp};

use crate::{
    Durability, Effect, EventData, Feature, HistoryHead, HistoryPart, ImportRow, ImportStage, Key, Outcome,
    Read, Refusal, Row, Tables, TimerKind,
    apply::{Result, check_len},
    catalog::reference_definition,
    chunk::{holding::check_held, lifetime::add_holder},
    event_digest, limits,
    session::{
        import::{admit, check_lock, check_values, mark_imported, publish, start_of},
        replay::replay_part,
    },
    staging::{Changes, Staging, remove_import, staged_keys},
};

pub(crate) fn stage<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (id, tenant): (SessionId, &str),
    (stage, version): (&ImportStage, u32),
    effects: &mut Vec<Effect>,
) -> Result {
    if let Some(row) = tables.session(id) {
        // The id was minted for this import, so the request is a repetition.
        let repeated = Outcome::Started { session: id, created: false };
        return if row.tenant == tenant { Ok(repeated) } else { Err(Refusal::UnknownSession(id)) };
    }
    let mut row = match (tables.get(&Key::Import(id)), stage) {
        (Some(Row::Import(row)), _) if row.tenant == tenant && row.expires_at.is_some() => *row,
        (None, ImportStage::Begin { head, durability }) => begin(tables, tenant, head, *durability)?,
        _ => return Err(Refusal::UnknownSession(id)),
    };
    match stage {
        ImportStage::Begin { head, .. } if *head != row.head => return Err(Refusal::KeyReused(id)),
        ImportStage::Begin { .. } => {}
        ImportStage::Chunks(digests) => row.chunks += hold_chunks(tables, id, digests)?,
        ImportStage::Events(part) => return advance(tables, now, (id, row), (part, version), effects),
    }
    keep(tables, now, (id, row), effects);
    Ok(Outcome::Done)
}

fn begin<T: Tables>(
    tables: &mut T,
    tenant: &str,
    head: &HistoryHead,
    durability: Durability,
) -> core::result::Result<ImportRow, Refusal> {
    if head.events == 0 {
        return Err(Refusal::NotReplayable(Seq(0)));
    }
    check_len("labels", head.labels.len(), limits::LABELS_MAX)?;
    for (key, value) in &head.labels {
        check_len("label", key.len().max(value.len()), limits::NAME_BYTES_MAX)?;
    }
    reference_definition(tables, head.definition).ok_or(Refusal::UnknownDefinition(head.definition))?;
    let mut shard = tables.shard();
    shard.imports += 1;
    tables.put(Key::Shard, Row::Shard(Box::new(shard)));
    Ok(ImportRow {
        tenant: tenant.into(),
        head: head.clone(),
        durability,
        next: Seq(0),
        chain: Digest::default(),
        definitions: vec![head.definition],
        chunks: 0,
        expires_at: None,
    })
}

/// Makes an import hold chunks. Returns how many are new. Their bytes count once an event refers to them.
fn hold_chunks<T: Tables>(
    tables: &mut T,
    id: SessionId,
    digests: &[Digest],
) -> core::result::Result<u64, Refusal> {
    check_len("chunks", digests.len(), limits::PART_CHUNKS_MAX)?;
    if let Some(missing) = digests.iter().find(|digest| tables.get(&Key::ChunkHolders(**digest)).is_none()) {
        return Err(Refusal::MissingChunk(*missing));
    }
    let mut added = 0;
    for &digest in digests {
        let key = Key::Holding(id, digest);
        if tables.get(&key).is_none() {
            add_holder(tables, digest);
            tables.put(key, Row::Holding(0));
            added += 1;
        }
    }
    Ok(added)
}

/// Writes the row of an import, and postpones its removal.
fn keep<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (id, mut row): (SessionId, ImportRow),
    effects: &mut Vec<Effect>,
) {
    let at = now.plus_millis(limits::IMPORT_IDLE_MS);
    if let Some(before) = row.expires_at.replace(at) {
        tables.delete(&Key::Timer(before, id, TimerKind::Retention));
    }
    tables.put(Key::Timer(at, id, TimerKind::Retention), Row::Present);
    effects.push(Effect::Timer { at });
    tables.put(Key::Import(id), Row::Import(Box::new(row)));
}

fn advance<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (id, mut row): (SessionId, ImportRow),
    (part, version): (&HistoryPart, u32),
    effects: &mut Vec<Effect>,
) -> Result {
    let mut marked = Vec::new();
    for (key, changed) in replay_stage(&*tables, now, (id, &mut row), part, &mut marked)? {
        match changed {
            Some(changed) => tables.put(key, changed),
            None => tables.delete(&key),
        }
    }
    if row.next.0 < row.head.events {
        keep(tables, now, (id, row), effects);
        return Ok(Outcome::Done);
    }
    if let Some(at) = row.expires_at {
        tables.delete(&Key::Timer(at, id, TimerKind::Retention));
    }
    remove_import(tables, id);
    effects.extend(marked.into_iter().filter(|effect| matches!(effect, Effect::Appended { .. })));
    let mut retention_ms = 0;
    // The last one is the session's. A search for unused definitions may have missed both the import and the session.
    for &definition in &row.definitions {
        retention_ms = reference_definition(tables, definition).map_or(0, |found| found.retention_ms);
    }
    // These are no more than the session's unfinished steps have, and a cancellation visits as many.
    let keys = staged_keys(id);
    for (key, mut staged) in tables.scan(&keys.start, &keys.end, usize::MAX) {
        tables.delete(&key);
        // The replay has found its chunks held already, and so has not counted them.
        if let Row::Session(session) = &mut staged {
            Arc::make_mut(session).usage.chunks = row.chunks;
        }
        if let Key::Staged(_, key) = key {
            publish(tables, now.plus_millis(retention_ms), (*key, staged), effects);
        }
    }
    admit(tables, now, (id, version), (row.head.lock, row.head.budgets), effects);
    Ok(Outcome::Started { session: id, created: true })
}

/// Replays those events of a part that are new, or the first of them, and advances `row`. Returns what to write.
fn replay_stage<R: Read>(
    tables: &R,
    now: Timestamp,
    (id, row): (SessionId, &mut ImportRow),
    part: &HistoryPart,
    effects: &mut Vec<Effect>,
) -> core::result::Result<Changes, Refusal> {
    check_len("events", part.events.len(), limits::PART_EVENTS_MAX)?;
    let (known, new) =
        part.events.split_at(part.events.iter().take_while(|event| event.seq < row.next).count());
    if new.is_empty() {
        return Ok(Changes::new());
    }
    if known.iter().fold(part.before, event_digest) != row.chain {
        return Err(Refusal::NotReplayable(new[0].seq));
    }
    let mut numbered = (row.next.0..).zip(new);
    if let Some((_, event)) = numbered.find(|(seq, event)| event.seq.0 != *seq || *seq >= row.head.events) {
        return Err(Refusal::NotReplayable(event.seq));
    }
    check_values(&tables.shard(), new)?;
    check_held(tables, Some(id), part.values())?;

    let HistoryHead { origin, labels, limits, definition, events: total, digest, lock, .. } = &row.head;
    let mut events = new.to_vec();
    let start = match &events[0].data {
        _ if row.next > Seq(0) => None,
        EventData::SessionStarted { definition: pinned, .. } if pinned == definition => {
            Some(start_of((id, &row.tenant, row.durability), (labels, *limits), &mut events)?)
        }
        _ => return Err(Refusal::NotReplayable(Seq(0))),
    };
    let first = tables.definition(*definition).ok_or(Refusal::UnknownDefinition(*definition))?;
    let limits = first.limits.tightened(limits);
    let (mut staging, count) = replay_part(Staging::new(tables, id), (id, limits), start, &events, part)?;
    row.chain = new[..count].iter().fold(row.chain, event_digest);
    row.next = Seq(row.next.0 + count as u64);
    if let Some(session) = staging.session(id) {
        row.definitions = session.definitions().collect();
    }
    if row.next.0 == *total {
        if row.chain != *digest {
            return Err(Refusal::NotReplayable(Seq(total - 1)));
        }
        let from = (*origin, *total, tables.shard().has(Feature::LastingEffects));
        mark_imported(&mut staging, now, id, from, &limits, effects)?;
        check_lock(tables, staging.session(id).as_deref(), lock.as_ref())?;
    }
    Ok(staging.into_changes())
}
