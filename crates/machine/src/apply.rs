//! Applies commands: which file handles which.
//!
//! The leader runs the steps that a command dispatches in `engine/src/work.rs`.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{SessionId, StepId, Timestamp};

use crate::{
    Command, Effect, Feature, Input, Key, Outcome, Output, PendingRow, Read, Refusal, Row, ShardRow, Tables,
    Value, Work, alert, cache, catalog, chunk, conversation, inbox, is_chunked, ledger, limits, memory,
    origin, queue, schedule,
    session::{
        approve, budget, cancel, expiry, import, once, redispatch, resolve, retry, signal, stages, start,
        suspect, timers, tree,
    },
    spend, tally, tenant, token, value_len,
};

/// Applies a command. Total: every input has an outcome, identical on every replica.
pub fn apply(tables: &mut impl Tables, input: &Input) -> Output {
    let mut effects = Vec::new();
    let reported = ledger::bill::reported(&*tables, &input.command);
    let result = chunk::lifetime::check_command(&*tables, &input.command)
        .and_then(|()| apply_one(tables, input.now, &input.command, &mut effects));
    debug_assert!(result.is_ok() || effects.is_empty(), "a refused command has effects");
    // Not in `apply_one`, which also replays what was paid for long ago.
    if let (Ok(_), Some((step, reports))) = (&result, reported) {
        ledger::bill::count(tables, input.now, step, &reports);
    }
    tree::handle_notices(tables, input.now, &mut effects);
    Output { outcome: result.unwrap_or_else(Outcome::Refused), effects }
}

/// Applies a command without checking that its chunks are stored.
pub(crate) fn apply_one<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    command: &Command,
    effects: &mut Vec<Effect>,
) -> Result {
    match command {
        Command::PutDefinition(definition) => catalog::put_definition(tables, definition),
        Command::ApplyWorkflow { tenant, name, definition, revision } => {
            catalog::apply_workflow(tables, now, (tenant, name), *definition, *revision)
        }
        Command::Unreferenced { definitions, at } => catalog::unreferenced(tables, definitions, *at),
        Command::StartSession(start) => start::start(tables, now, start, effects),
        Command::ClaimKey { tenant, key, session } => {
            crate::names::claims::claim(tables, now, (tenant, key), *session)
        }
        Command::CountStopped { session, step, calls } => {
            ledger::bill::count_stopped(tables, now, (*session, *step), calls)
        }
        Command::ResolveStep(resolve) => resolve::resolve(tables, now, resolve, effects),
        Command::Redispatch(steps) => redispatch::redispatch(tables, now, steps, true, effects),
        Command::GiveBack(steps) => redispatch::redispatch(tables, now, steps, false, effects),
        Command::Suspect { end, steps } => suspect::suspect(tables, now, *end, steps, effects),
        Command::Signal { session, name, payload, id } => {
            signal::signal(tables, now, (*session, name, payload, *id), effects)
        }
        Command::Approve { session, step, approval } => {
            approve::approve(tables, now, *session, *step, approval, effects)
        }
        Command::Cancel { session, reason } => cancel::cancel(tables, now, *session, reason, effects),
        Command::Retry { session } => retry::retry(tables, now, *session, None, effects),
        Command::Pause { session, reason } => budget::pause(tables, now, (*session, reason), effects),
        Command::Resume(resume) => budget::resume(tables, now, resume, effects),
        Command::Correct { session, definition, version } => {
            retry::retry(tables, now, *session, Some((*definition, *version)), effects)
        }
        Command::Import { session, tenant, stage, version } => {
            stages::stage(tables, now, (*session, tenant), (stage, *version), effects)
        }
        Command::Delete { session } => expiry::delete(tables, now, *session, effects),
        Command::SetArchiving(archives) => expiry::set_archiving(tables, now, *archives, effects),
        Command::Archived(sessions) => expiry::archived(tables, now, sessions, effects),
        Command::ImportSession { session, tenant, history, durability, version } => {
            import::import(tables, now, *session, (tenant, *durability), (history, *version), effects)
        }
        Command::Token(update) => token::update(tables, now, update),
        Command::World(update) => crate::world::update(tables, now, update),
        Command::Named { name, command } => crate::names::named(tables, now, (name, command), effects),
        Command::Names(update) => crate::names::update(tables, now, update),
        Command::PutChunk(put) => chunk::lifetime::put(tables, now, put),
        Command::FireTimers => timers::fire(tables, now, effects),
        // The replica's apply loop compares the digests; no row changes here.
        Command::CheckDigest { .. } => Ok(Outcome::Done),
        Command::Ledger(update) => ledger::update::update(tables, now, update),
        Command::Alert { name, change } => alert::alert(tables, now, name, change),
        Command::Audit(update) => {
            crate::audit::update(tables, update);
            Ok(Outcome::Done)
        }
        Command::ClearCache { tenant } => cache::clear(tables, tenant.as_deref()),
        Command::Memory { tenant, namespace, update } => {
            memory::update(tables, now, (tenant, namespace), update, effects)
        }
        Command::DeleteConversation { tenant, name, id } => {
            conversation::delete(tables, now, (tenant, name, *id), effects)
        }
        Command::Schedule { tenant, name, update } => {
            schedule::update(tables, now, (tenant, name), update, effects)
        }
        Command::LimitQueue { tenant, queue, limit } => queue::set_limit(tables, (tenant, queue), *limit),
        Command::Versions(update) => crate::versions::update(tables, update, effects),
        Command::Review { session, update } => crate::review::update(tables, now, *session, update),
        Command::LimitTenant { tenant, budget } => spend::set_budget(tables, tenant, *budget),
        Command::ResumeTenant { tenant } => {
            spend::resume(tables, now, tenant, effects);
            Ok(Outcome::Done)
        }
        Command::Tenant { tenant: name, update } => tenant::update(tables, now, name, update),
        Command::Tally => {
            tally::advance(tables);
            Ok(Outcome::Done)
        }
        Command::Finalize { machine_version } => finalize(tables, now, *machine_version),
        Command::BeginEpoch { owner, succession, .. } => {
            crate::ownership::begin_epoch(tables, now, *owner, succession.as_deref());
            Ok(Outcome::Done)
        }
        Command::SetDrained { location, is_drained } => {
            crate::drained::set(tables, location, *is_drained);
            Ok(Outcome::Done)
        }
        Command::SetDegraded(degraded) => {
            let row = tables.shard();
            tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { degraded: *degraded, ..row })));
            Ok(Outcome::Done)
        }
        Command::RecordRegionUse(uses) => Ok(crate::region_use::record(tables, now, uses)),
        Command::RecordOwnership { of, ownership } => {
            tables.put(Key::Ownership(of.clone()), Row::Ownership(Box::new(*ownership)));
            Ok(Outcome::Done)
        }
        Command::Once { session, id, command } => {
            once::once(tables, now, (*session, *id), command.as_deref(), effects)
        }
    }
}

/// Raises the feature level in effect.
fn finalize(tables: &mut impl Tables, now: Timestamp, machine_version: u32) -> Result {
    let row = tables.shard();
    let had_inbox = row.has_level_4();
    if Feature::Ledger.is_in(machine_version) {
        let is_new_shard = origin::is_new(&*tables);
        ledger::update::begin(tables, now, is_new_shard);
    }
    if machine_version > row.machine_version {
        let raised = origin::raised(tables, now, machine_version);
        tables.put(Key::Shard, Row::Shard(Box::new(raised)));
    }
    if machine_version >= 4 {
        inbox::fill(tables, !had_inbox);
    }
    Ok(Outcome::Done)
}

/// Work that is dispatched but not resolved, which a new leader must re-send.
///
/// Reads up to `limit` rows after `after`. If there may be more, also returns the position to continue from.
pub fn pending_effects(
    tables: &impl Read,
    after: Option<(SessionId, StepId)>,
    limit: usize,
) -> (Vec<Work>, Option<(SessionId, StepId)>) {
    let (session, step) = after.unwrap_or_default();
    let from = Key::Pending(session, step);
    let end = Key::Listener(SessionId::default(), String::new(), StepId::default());
    let mut pending = Vec::new();
    let mut last = None;
    let rows = tables.scan(&from, &end, limit + 1);
    let more = rows.len() > limit;
    for (key, row) in rows {
        let (Key::Pending(session, step), Row::Pending(PendingRow { attempt, dispatch, work, external })) =
            (key, row)
        else {
            continue;
        };
        last = Some((session, step));
        if work && after != last {
            pending.push(Work { session, step, attempt, dispatch, external });
        }
    }
    (pending, last.filter(|_| more))
}

pub(crate) type Result = core::result::Result<Outcome, Refusal>;

/// Checks the size of a value. [`apply`] has refused manifests if the feature level has none.
pub(crate) fn check_value(what: &str, value: &Value) -> core::result::Result<(), Refusal> {
    if is_chunked(value) {
        check_len(what, value_len(value), limits::LARGE_VALUE_BYTES_MAX)?;
    }
    check_len(what, value.len(), limits::VALUE_BYTES_MAX)
}

pub(crate) fn check_len(what: &str, len: usize, limit: usize) -> core::result::Result<(), Refusal> {
    if len <= limit { Ok(()) } else { Err(Refusal::TooLarge { what: what.into(), limit: limit as u64 }) }
}
