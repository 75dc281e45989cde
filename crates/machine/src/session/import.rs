//! `ImportSession`: rebuilds a session from another one's events and continues it from there.

use alloc::vec::Vec;

use ids::{Seq, SessionId, Timestamp};

use crate::{
    Admission, Durability, Effect, EventData, Feature, History, Key, Outcome, PendingRow, Refusal, Row,
    SessionLimits, SessionRow, StartSession, Tables, TimerKind, Work,
    apply::{Result, check_len, check_value},
    catalog::reference_definition,
    chunk::lifetime::add_holder,
    limits::{IMPORT_EVENTS_MAX, IMPORT_RETRIES_MAX},
    replay,
    session::update::Update,
    value_len,
};

pub(crate) fn import<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    (owner, durability): (&str, Durability),
    history: &History,
    effects: &mut Vec<Effect>,
) -> Result {
    if let Some(row) = tables.session(id) {
        // The id was minted for this import, so the request is a repetition.
        return if row.tenant == owner {
            Ok(Outcome::Started { session: id, created: false })
        } else {
            Err(Refusal::IdReused(id))
        };
    }
    check_len("events", history.events.len(), IMPORT_EVENTS_MAX)?;
    // Replaying a retry visits every step, and the whole import is one command.
    let retries = history.events.iter().filter(|event| event.data == EventData::SessionRetried).count();
    check_len("retries", retries, IMPORT_RETRIES_MAX)?;
    for event in &history.events {
        match &event.data {
            EventData::ToolsCalled { answer, .. } => {
                check_len("value", value_len(answer), tables.shard().turn_bytes_max())?
            }
            data => data.value().map_or(Ok(()), |value| check_value("value", value))?,
        }
    }
    let mut events = history.events.clone();
    let Some(EventData::SessionStarted { tenant, workflow, definition, input }) =
        events.first_mut().map(|event| &mut event.data)
    else {
        return Err(Refusal::NotReplayable(Seq(0)));
    };
    // The session belongs to the importing tenant.
    *tenant = owner.into();
    let start = StartSession {
        session: id,
        tenant: owner.into(),
        workflow: workflow.clone(),
        definition: *definition,
        input: input.clone(),
        labels: history.labels.clone(),
        limits: history.limits,
        durability,
        idempotency: None,
        admission: Admission::default(),
    };
    let definition =
        tables.definition(start.definition).ok_or(Refusal::UnknownDefinition(start.definition))?;
    let (limits, hash) = (definition.limits.tightened(&start.limits), definition.hash);
    let machine_version = tables.shard().machine_version;
    let mut replayed = replay(&definition, machine_version, start, &events, &history.items)?;

    // Effects of the replayed commands were already performed for the original; the rows hold what is still
    // pending.
    let from = (history.origin, history.events.len() as u64);
    let mut marked = Vec::new();
    mark_imported(&mut replayed, now, id, from, &limits, &mut marked)?;
    effects.extend(marked.into_iter().filter(|effect| matches!(effect, Effect::Appended { .. })));
    reference_definition(tables, hash);
    for (key, row) in replayed.iter() {
        match (key, row) {
            (Key::Shard | Key::Definition(_), _) => continue,
            (Key::Pending(_, step), Row::Pending(PendingRow { attempt, dispatch, work: true, external })) => {
                let (step, attempt, dispatch, external) = (*step, *attempt, *dispatch, *external);
                effects.push(Effect::Dispatch(Work { session: id, step, attempt, dispatch, external }));
            }
            // Otherwise a session from the archive would be removed as soon as it is back.
            (Key::Timer(_, _, TimerKind::Retention), _) if Feature::Archive.is_in(machine_version) => {
                let at = now.plus_millis(definition.retention_ms);
                effects.push(Effect::Timer { at });
                tables.put(Key::Timer(at, id, TimerKind::Retention), Row::Present);
                continue;
            }
            (Key::Holding(_, digest), _) => add_holder(tables, *digest),
            (Key::Timer(at, ..), _) => effects.push(Effect::Timer { at: *at }),
            _ => {}
        }
        tables.put(key.clone(), row.clone());
    }
    Ok(Outcome::Started { session: id, created: true })
}

/// Marks the point from which the session is independent. Unless it has ended, it counts as created now, with the
/// limits of its start.
pub(crate) fn mark_imported<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    (origin, events): (SessionId, u64),
    limits: &SessionLimits,
    effects: &mut Vec<Effect>,
) -> core::result::Result<(), Refusal> {
    let mut update = Update::load_any(tables, now, id, effects)?;
    update.event(None, EventData::SessionImported { origin, events });
    let is_live = !update.row.status.is_ended();
    if is_live {
        update.leave();
        update.detach();
    }
    // A lock belongs to the original session.
    update.row.admission = Admission::default();
    if is_live {
        let index_key = |row: &SessionRow| Key::ByTenant(row.tenant.clone(), u64::MAX - row.created_at.0, id);
        update.tables.delete(&index_key(&update.row));
        if let Some(at) = update.deadline() {
            update.tables.delete(&Key::Timer(at, id, TimerKind::Deadline));
        }
        (update.row.created_at, update.row.admitted_at) = (now, None);
        (update.row.limits, update.row.extended_ms) = (*limits, 0);
        update.tables.put(index_key(&update.row), Row::Present);
        if !update.has_begun() {
            update.begin_session();
        } else if let Some(at) = update.deadline() {
            update.set_timer(at, TimerKind::Deadline);
        }
    }
    update.finish();
    Ok(())
}
