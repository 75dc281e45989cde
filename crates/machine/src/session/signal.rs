//! `Signal`: sends a session a named value.

use alloc::{string::String, vec::Vec};

use ids::{SessionId, StepId, Timestamp};

use crate::{
    Effect, EventData, Key, NodeKind, Outcome, OutputRef, Refusal, Row, Tables, Value,
    apply::{Result, check_len, check_value},
    limits,
    session::update::Update,
};

pub(crate) fn signal<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (session, name, payload, id): (SessionId, &String, &Value, u128),
    effects: &mut Vec<Effect>,
) -> Result {
    check_value("payload", payload)?;
    check_len("signal name", name.len(), limits::NAME_BYTES_MAX)?;
    if tables.get(&Key::SignalId(session, id)).is_some() {
        return Ok(Outcome::Done);
    }
    let mut update = Update::load(tables, now, session, effects)?;
    let from = Key::Listener(session, name.clone(), StepId::default());
    let to = Key::Listener(session, alloc::format!("{name}\0"), StepId::default());
    let listener = update.tables.scan(&from, &to, 1).into_iter().find_map(|(key, _)| match key {
        Key::Listener(_, _, step) => Some(step),
        _ => None,
    });
    if listener.is_none() && update.row.buffered_signals >= limits::BUFFERED_SIGNALS_MAX {
        return Err(Refusal::SignalsFull);
    }
    update.check_room(core::iter::once(payload), 0)?;
    update.tables.put(Key::SignalId(session, id), Row::Present);
    let data = EventData::SignalReceived { name: name.clone(), payload: payload.clone(), id };
    let seq = update.event(listener, data);
    match listener.and_then(|step| update.step(step).map(|row| (step, row))) {
        Some((step, row)) if matches!(update.definition.node(step.node).kind, NodeKind::Task { .. }) => {
            update.resume(step, row, Some(seq));
        }
        Some((step, row)) => update.complete(step, row, OutputRef::Event(seq), None, None),
        None => {
            update.row.buffered_signals += 1;
            update.tables.put(Key::Signal(session, name.clone(), seq), Row::Present);
        }
    }
    update.finish();
    Ok(Outcome::Done)
}
