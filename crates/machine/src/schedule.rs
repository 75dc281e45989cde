//! Schedules: start sessions again and again, at times that the leader computes.
//!
//! The machine knows no calendar. A schedule's row has its next slot, and the leader that finds this slot due proposes
//! to fire it, together with the slot after it. Only a command that names the present slot is applied, so each slot is
//! fired once, whoever leads.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{SessionId, Timestamp};

use crate::{
    Durability, Effect, Key, Outcome, Read, Refusal, Row, SessionLimits, StartSession, Tables, Value,
    apply::{Result, check_len},
    limits,
    session::start,
};

/// When to start sessions, and which ones.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule {
    /// Cron pattern.
    pub cron: String,
    /// IANA name of the time zone that the pattern is about.
    pub time_zone: String,
    /// Name of the workflow. Each session has the version that is current at its start.
    pub workflow: String,
    /// Input of the sessions.
    pub input: Value,
    /// Their searchable labels.
    pub labels: Vec<(String, String)>,
    /// Tightens the limits of the workflow.
    pub limits: SessionLimits,
    /// Where their writes must be stored; by default as the workflow says.
    pub durability: Option<Durability>,
    /// Whether a session starts although the previous one has not ended.
    pub overlap: bool,
    /// Whether slots are skipped that passed while no session could be started. Otherwise one session makes up for
    /// them.
    pub skip_missed: bool,
    /// Number of sessions after which the schedule ends; 0 for no end.
    pub max_runs: u64,
    /// Who set it, and so counts as the starter of its sessions. Since feature level 4.
    pub starter: Option<String>,
}

/// A schedule and its state.
#[derive(Debug, Clone, PartialEq)]
pub struct ScheduleRow {
    /// What to start, and when.
    pub schedule: Schedule,
    /// When it was set.
    pub set_at: Timestamp,
    /// Whether it is paused.
    pub paused: bool,
    /// The next slot; `None` if the schedule is paused or has ended, or its pattern matches no later time.
    pub next: Option<Timestamp>,
    /// The last slot, and what became of it.
    pub last: Option<(Timestamp, Fired)>,
    /// The session that it started last.
    pub session: Option<SessionId>,
    /// Number of sessions that it has started.
    pub started: u64,
    /// Number of slots for which it started none.
    pub skipped: u64,
}

impl ScheduleRow {
    /// Whether it has started as many sessions as it may.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        (1..=self.started).contains(&self.schedule.max_runs)
    }
}

/// What became of a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fired {
    /// A session started.
    Started,
    /// The previous session had not ended.
    Overlapped,
    /// It was too late for a session.
    Missed,
    /// The session could not start.
    Failed(String),
}

/// An update of a schedule.
#[derive(Debug, Clone, PartialEq)]
pub enum ScheduleUpdate {
    /// Creates or replaces it. A paused schedule remains paused.
    Set {
        /// What to start, and when.
        schedule: Box<Schedule>,
        /// Its next slot.
        next: Option<Timestamp>,
    },
    /// Pauses it.
    Pause,
    /// Resumes it.
    Resume {
        /// Its next slot.
        next: Option<Timestamp>,
    },
    /// Removes it. Its sessions remain.
    Remove,
    /// Handles a slot that is due.
    Fire {
        /// The slot. Nothing happens if another one is next.
        slot: Timestamp,
        /// The slot after it.
        next: Option<Timestamp>,
        /// What to do.
        action: SlotAction,
    },
}

/// What to do about a slot that is due.
#[derive(Debug, Clone, PartialEq)]
pub enum SlotAction {
    /// Start this session.
    Start(Box<StartSession>),
    /// Skip the slot, because it is too late.
    Miss,
    /// Skip the slot, because no session can be started: the reason.
    Fail(String),
    /// Note the session that was started for the slot in the shard of its lock; `None` if the previous session had not
    /// ended. Since feature level 4.
    Record(Option<SessionId>),
}

pub(crate) fn update<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (tenant, name): (&str, &str),
    update: &ScheduleUpdate,
    effects: &mut Vec<Effect>,
) -> Result {
    let key = Key::Schedule(tenant.into(), name.into());
    let before = match tables.get(&key) {
        Some(Row::Schedule(row)) => Some(*row),
        _ => None,
    };
    let Some(row) = before else {
        if let ScheduleUpdate::Set { schedule, next } = update {
            check(schedule, tenant, name)?;
            check_count(tables, tenant)?;
            put(tables, (tenant, name), None, new(now, schedule, *next));
        }
        return Ok(Outcome::Done);
    };
    let previous = row.next;
    let (row, outcome) = match update {
        // Applying a file again must not move the next slot, if there is one.
        ScheduleUpdate::Set { schedule, .. }
            if **schedule == row.schedule && (row.paused || row.has_ended() || row.next.is_some()) =>
        {
            return Ok(Outcome::Done);
        }
        ScheduleUpdate::Set { schedule, next } => {
            check(schedule, tenant, name)?;
            let (before, after) = (&row.schedule, schedule);
            let has_same_slots = (&before.cron, &before.time_zone) == (&after.cron, &after.time_zone);
            // The next slot may be due already, and must not be lost.
            let next = row.next.filter(|_| has_same_slots).or_else(|| next.filter(|_| !row.paused));
            (ScheduleRow { schedule: Schedule::clone(schedule), set_at: now, next, ..row }, Outcome::Done)
        }
        ScheduleUpdate::Pause => (ScheduleRow { paused: true, next: None, ..row }, Outcome::Done),
        ScheduleUpdate::Resume { .. } if !row.paused => return Ok(Outcome::Done),
        ScheduleUpdate::Resume { next } => (ScheduleRow { paused: false, next: *next, ..row }, Outcome::Done),
        ScheduleUpdate::Remove => {
            tables.delete(&key);
            if let Some(at) = previous {
                tables.delete(&Key::ScheduleSlot(at, tenant.into(), name.into()));
            }
            return Ok(Outcome::Done);
        }
        ScheduleUpdate::Fire { slot, .. } if row.next != Some(*slot) || *slot > now => {
            return Ok(Outcome::Done);
        }
        // `Set` and `Resume` compute the next slot before they are applied.
        ScheduleUpdate::Fire { slot, next, .. }
            if row.last.as_ref().is_some_and(|(last, _)| last >= slot) =>
        {
            (ScheduleRow { next: *next, ..row }, Outcome::Done)
        }
        ScheduleUpdate::Fire { slot, next, action } => {
            let row = ScheduleRow { next: *next, ..row };
            fire(tables, now, row, (*slot, action), effects)?
        }
    };
    put(tables, (tenant, name), previous, row);
    Ok(outcome)
}

fn new(now: Timestamp, schedule: &Schedule, next: Option<Timestamp>) -> ScheduleRow {
    ScheduleRow {
        schedule: schedule.clone(),
        set_at: now,
        paused: false,
        next,
        last: None,
        session: None,
        started: 0,
        skipped: 0,
    }
}

/// Writes the row, and the index of the schedules whose slots are due.
fn put<T: Tables>(
    tables: &mut T,
    (tenant, name): (&str, &str),
    previous: Option<Timestamp>,
    mut row: ScheduleRow,
) {
    if row.has_ended() {
        row.next = None;
    }
    if previous != row.next {
        let slot = |at| Key::ScheduleSlot(at, tenant.into(), name.into());
        if let Some(at) = previous {
            tables.delete(&slot(at));
        }
        if let Some(at) = row.next {
            tables.put(slot(at), Row::Present);
        }
    }
    tables.put(Key::Schedule(tenant.into(), name.into()), Row::Schedule(Box::new(row)));
}

fn fire<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    row: ScheduleRow,
    (slot, action): (Timestamp, &SlotAction),
    effects: &mut Vec<Effect>,
) -> core::result::Result<(ScheduleRow, Outcome), Refusal> {
    let is_running = |id| tables.session(id).is_some_and(|session| !session.status.is_ended());
    let fired = match action {
        SlotAction::Start(_) if !row.schedule.overlap && row.session.is_some_and(is_running) => {
            Fired::Overlapped
        }
        SlotAction::Start(start) => {
            let outcome = start::start(tables, now, start, effects)?;
            let (last, session) = (Some((slot, Fired::Started)), Some(start.session));
            return Ok((ScheduleRow { last, session, started: row.started + 1, ..row }, outcome));
        }
        SlotAction::Record(Some(id)) => {
            let (last, session) = (Some((slot, Fired::Started)), Some(*id));
            return Ok((ScheduleRow { last, session, started: row.started + 1, ..row }, Outcome::Done));
        }
        SlotAction::Record(None) => Fired::Overlapped,
        SlotAction::Miss => Fired::Missed,
        SlotAction::Fail(reason) => {
            check_len("reason", reason.len(), limits::MESSAGE_BYTES_MAX)?;
            Fired::Failed(reason.clone())
        }
    };
    Ok((ScheduleRow { last: Some((slot, fired)), skipped: row.skipped + 1, ..row }, Outcome::Done))
}

fn check(schedule: &Schedule, tenant: &str, name: &str) -> core::result::Result<(), Refusal> {
    let names = [tenant, name, &schedule.cron, &schedule.time_zone, &schedule.workflow];
    names.into_iter().try_for_each(|name| check_len("name", name.len(), limits::NAME_BYTES_MAX))?;
    check_len("input of a schedule", schedule.input.len(), limits::SCHEDULE_INPUT_BYTES_MAX)?;
    check_len("labels", schedule.labels.len(), limits::LABELS_MAX)?;
    for (key, value) in &schedule.labels {
        check_len("label", key.len().max(value.len()), limits::NAME_BYTES_MAX)?;
    }
    Ok(())
}

/// Checks that a tenant may have another schedule in this shard.
fn check_count(tables: &impl Read, tenant: &str) -> core::result::Result<(), Refusal> {
    let (from, to) =
        (Key::Schedule(tenant.into(), String::new()), Key::Schedule(after(tenant), String::new()));
    let count = tables.scan(&from, &to, limits::SCHEDULES_MAX).len();
    check_len("schedules of a tenant in one shard", count + 1, limits::SCHEDULES_MAX)
}

/// The first text after `text` in the order of keys.
fn after(text: &str) -> String {
    let mut next = String::from(text);
    next.push('\0');
    next
}

/// Slot, tenant and name of a schedule.
pub type ScheduleSlot = (Timestamp, String, String);

/// The schedules whose slots have come, the earliest first, after another one.
pub fn due_schedules(
    tables: &impl Read,
    after: &ScheduleSlot,
    now: Timestamp,
    limit: usize,
) -> Vec<ScheduleSlot> {
    let (at, tenant, name) = after;
    let from = Key::ScheduleSlot(*at, tenant.clone(), self::after(name));
    let to = Key::ScheduleSlot(Timestamp(now.0.saturating_add(1)), String::new(), String::new());
    let rows = tables.scan(&from, &to, limit);
    let due = rows.into_iter().filter_map(|(key, _)| match key {
        Key::ScheduleSlot(at, tenant, name) => Some((at, tenant, name)),
        _ => None,
    });
    due.collect()
}
