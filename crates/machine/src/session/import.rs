//! `ImportSession`: rebuilds a session from another one's events and continues it from there.

use alloc::{string::String, sync::Arc, vec::Vec};

use ids::{Seq, SessionId, Timestamp};

use crate::{
    Admission, Durability, Effect, EffectKeys, Event, EventData, Feature, History, IfLocked, Key, Lock,
    Outcome, PendingRow, Read, Refusal, Row, SessionLimits, SessionRow, SessionStatus, ShardRow,
    StartSession, Tables, TimerKind, Work,
    apply::{Result, check_len, check_value},
    catalog::reference_definition,
    chunk::{holding::check_held, lifetime::add_holder},
    ledger::account,
    limits::{IMPORT_EVENTS_MAX, IMPORT_RETRIES_MAX, NAME_BYTES_MAX},
    replay,
    session::{admission::held_by, update::Update},
    sketch::index_key,
    staging::is_staged,
    tally, value_len,
};

pub(crate) fn import<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    (owner, durability): (&str, Durability),
    (history, version): (&History, u32),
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
    if is_staged(&*tables, id) {
        return Err(Refusal::IdReused(id));
    }
    check_len("events", history.events.len(), IMPORT_EVENTS_MAX)?;
    // Replaying a retry visits every step, and the whole import is one command.
    let retries = history.events.iter().filter(|event| event.data == EventData::SessionRetried).count();
    check_len("retries", retries, IMPORT_RETRIES_MAX)?;
    check_values(&tables.shard(), &history.events)?;
    // A client writes the history, so the digest of a chunk must not be enough to read it.
    let is_own = tables.session(history.origin).is_some_and(|row| row.tenant == owner);
    check_held(&*tables, is_own.then_some(history.origin), history.values())?;
    let mut events = history.events.clone();
    let start = start_of((id, owner, durability), (&history.labels, history.limits), &mut events)?;
    let definition =
        tables.definition(start.definition).ok_or(Refusal::UnknownDefinition(start.definition))?;
    let (limits, hash) = (definition.limits.tightened(&start.limits), definition.hash);
    let machine_version = tables.shard().machine_version;
    let mut replayed = replay(&definition, machine_version, start, &events, &history.items)?;

    // Effects of the replayed commands were already performed for the original; the rows hold what is still
    // pending.
    let from = (history.origin, history.events.len() as u64, tables.shard().has(Feature::LastingEffects));
    let mut marked = Vec::new();
    mark_imported(&mut replayed, now, id, from, &limits, &mut marked)?;
    check_lock(&*tables, replayed.session(id).as_deref(), history.lock.as_ref())?;
    effects.extend(marked.into_iter().filter(|effect| matches!(effect, Effect::Appended { .. })));
    reference_definition(tables, hash);
    for (key, row) in replayed.iter() {
        if !matches!(key, Key::Shard | Key::Definition(_)) {
            publish(tables, now.plus_millis(definition.retention_ms), (key.clone(), row.clone()), effects);
        }
    }
    admit(tables, now, (id, version), (history.lock.clone(), history.budgets.clone()), effects);
    Ok(Outcome::Started { session: id, created: true })
}

/// Refuses a copy in the middle of its work while another session has its lock. Only one that has not begun can wait.
pub(super) fn check_lock(
    tables: &impl Read,
    copy: Option<&SessionRow>,
    lock: Option<&Lock>,
) -> core::result::Result<(), Refusal> {
    let Some((copy, lock)) = copy.zip(lock) else { return Ok(()) };
    check_len("lock key", lock.key.len(), NAME_BYTES_MAX)?;
    let is_working = !copy.status.is_ended() && copy.status != SessionStatus::Queued;
    held_by(tables, &copy.tenant, lock)
        .filter(|_| is_working)
        .map_or(Ok(()), |holder| Err(Refusal::Locked(holder)))
}

/// Gives a copy whose rows are in the shard its account, its lock and its budget keys, and lets it begin if it may.
pub(super) fn admit<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (id, version): (SessionId, u32),
    (lock, budgets): (Option<Lock>, Vec<crate::KeyBudget>),
    effects: &mut Vec<Effect>,
) {
    account::open_copy(tables, now, id, version);
    let Ok(mut update) = Update::load_any(tables, now, id, effects) else { return };
    if lock.is_none() && budgets.is_empty() && update.row.status != SessionStatus::Queued {
        return;
    }
    update.row.admission.budgets = budgets;
    // It replaces no other session.
    update.row.admission.lock = lock.map(|lock| Lock { if_locked: IfLocked::Wait, ..lock });
    if update.row.status == SessionStatus::Queued {
        let queued = update.tables.event(id, Seq(1)).map(|event| event.data);
        update.admit_copy(if let Some(EventData::SessionQueued { until, .. }) = queued {
            until
        } else {
            None
        });
    } else if !update.row.status.is_ended() {
        update.take_lock(now);
    }
    update.finish();
}

/// Checks the sizes of the values of events.
pub(super) fn check_values(shard: &ShardRow, events: &[Event]) -> core::result::Result<(), Refusal> {
    events.iter().try_for_each(|event| match &event.data {
        EventData::ToolsCalled { answer, .. } => {
            check_len("value", value_len(answer), shard.turn_bytes_max())
        }
        data => data.value().map_or(Ok(()), |value| check_value("value", value)),
    })
}

/// The command that starts the copy of a session. Makes its first event name the importing tenant.
pub(super) fn start_of(
    (id, owner, durability): (SessionId, &str, Durability),
    (labels, limits): (&[(String, String)], SessionLimits),
    events: &mut [Event],
) -> core::result::Result<StartSession, Refusal> {
    let Some(EventData::SessionStarted { tenant, workflow, definition, input, .. }) =
        events.first_mut().map(|event| &mut event.data)
    else {
        return Err(Refusal::NotReplayable(Seq(0)));
    };
    *tenant = owner.into();
    Ok(StartSession {
        session: id,
        tenant: owner.into(),
        workflow: workflow.clone(),
        version: 0,
        definition: *definition,
        input: input.clone(),
        labels: labels.to_vec(),
        limits,
        durability,
        idempotency: None,
        admission: Admission::default(),
    })
}

/// Puts a replayed row into the shard, and asks for the work or the timer that it stands for. A session that has ended
/// stays until `retained_until`.
pub(super) fn publish<T: Tables>(
    tables: &mut T,
    retained_until: Timestamp,
    (mut key, row): (Key, Row),
    effects: &mut Vec<Effect>,
) {
    match (&mut key, &row) {
        (
            Key::Pending(session, step),
            Row::Pending(PendingRow { attempt, dispatch, work: true, external }),
        ) => {
            let (session, step, attempt, dispatch, external) =
                (*session, *step, *attempt, *dispatch, *external);
            effects.push(Effect::Dispatch(Work { session, step, attempt, dispatch, external }));
        }
        (Key::Holding(_, digest), _) => add_holder(tables, *digest),
        (Key::Timer(at, _, kind), _) => {
            // Otherwise a session from the archive would be removed as soon as it is back.
            if *kind == TimerKind::Retention && tables.shard().has_level_4() {
                *at = retained_until;
            }
            effects.push(Effect::Timer { at: *at });
        }
        _ => {}
    }
    tally::put(tables, key, row);
}

/// Marks the point from which the session is independent. Unless it has ended, it counts as created now, with the
/// limits of its start or of its last correction.
pub(crate) fn mark_imported<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    id: SessionId,
    (origin, events, inherits): (SessionId, u64, bool),
    limits: &SessionLimits,
    effects: &mut Vec<Effect>,
) -> core::result::Result<(), Refusal> {
    let mut update = Update::load_any(tables, now, id, effects)?;
    update.event(None, EventData::SessionImported { origin, events, inherits });
    if inherits && update.row.keys.is_none() {
        let numbered_scopes = update.row.next_scope.0.max(1);
        update.row.keys = Some(Arc::new(EffectKeys { root: origin, branch: 0, numbered_scopes }));
    }
    let is_live = !update.row.status.is_ended();
    if is_live {
        update.leave();
        update.detach();
    }
    // The lock of a replay is not that of the shard.
    update.row.admission = Admission::default();
    if is_live {
        let listed = index_key(id, &update.row);
        let sketch = update.tables.get(&listed).unwrap_or(Row::Present);
        update.tables.delete(&listed);
        if let Some(at) = update.deadline() {
            update.tables.delete(&Key::Timer(at, id, TimerKind::Deadline));
        }
        (update.row.created_at, update.row.admitted_at) = (now, None);
        let limits = if update.row.corrections.is_some() { update.row.unraised_limits() } else { *limits };
        (update.row.limits, update.row.extended_ms) = (limits, 0);
        update.tables.put(index_key(id, &update.row), sketch);
        if !update.has_begun() && !inherits {
            update.begin_session();
        } else if let Some(at) = update.deadline().filter(|_| update.has_begun()) {
            update.set_timer(at, TimerKind::Deadline);
        }
    }
    update.finish();
    Ok(())
}
