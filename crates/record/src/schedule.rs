//! Schedules: their updates and rows.

use ids::Timestamp;
use machine::{Fired, Schedule, ScheduleRow, ScheduleUpdate, SlotAction};

use super::{
    command::{decode_start, encode_start},
    common::{durability, labels, limits, session, to_durability, to_labels, to_limits, to_session},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, Empty, update_schedule},
};

pub(super) fn encode_update(update: &ScheduleUpdate) -> update_schedule::Update {
    use update_schedule::{Fire, Resume, Set, Update, fire::Action};
    match update {
        ScheduleUpdate::Set { schedule, next } => {
            Update::Set(Set { schedule: Some(encode(schedule)), next: next.map(|at| at.0) })
        }
        ScheduleUpdate::Pause => Update::Pause(Empty {}),
        ScheduleUpdate::Resume { next } => Update::Resume(Resume { next: next.map(|at| at.0) }),
        ScheduleUpdate::Remove => Update::Remove(Empty {}),
        ScheduleUpdate::Fire { slot, next, action } => Update::Fire(Fire {
            slot: slot.0,
            next: next.map(|at| at.0),
            action: Some(match action {
                SlotAction::Start(start) => Action::Start(encode_start(start)),
                SlotAction::Miss => Action::Miss(Empty {}),
                SlotAction::Fail(reason) => Action::Fail(reason.clone()),
                SlotAction::Record(id) => Action::Record(id.map(session).unwrap_or_default()),
            }),
        }),
    }
}

pub(super) fn decode_update(update: update_schedule::Update) -> Result<ScheduleUpdate, Error> {
    use update_schedule::{Update, fire::Action};
    Ok(match update {
        Update::Set(set) => {
            ScheduleUpdate::Set { schedule: Box::new(decode(set.schedule)?), next: set.next.map(Timestamp) }
        }
        Update::Pause(_) => ScheduleUpdate::Pause,
        Update::Resume(resume) => ScheduleUpdate::Resume { next: resume.next.map(Timestamp) },
        Update::Remove(_) => ScheduleUpdate::Remove,
        Update::Fire(fire) => ScheduleUpdate::Fire {
            slot: Timestamp(fire.slot),
            next: fire.next.map(Timestamp),
            action: match fire.action.ok_or_else(|| missing("what to do about a slot"))? {
                Action::Start(start) => SlotAction::Start(Box::new(decode_start(start)?)),
                Action::Miss(_) => SlotAction::Miss,
                Action::Fail(reason) => SlotAction::Fail(reason),
                Action::Record(id) => {
                    SlotAction::Record((!id.is_empty()).then(|| to_session(&id)).transpose()?)
                }
            },
        },
    })
}

fn encode(schedule: &Schedule) -> storage::Schedule {
    storage::Schedule {
        cron: schedule.cron.clone(),
        time_zone: schedule.time_zone.clone(),
        workflow: schedule.workflow.clone(),
        input: schedule.input.clone(),
        labels: labels(&schedule.labels),
        limits: Some(limits(&schedule.limits)),
        durability: schedule.durability.map(durability),
        overlap: schedule.overlap,
        skip_missed: schedule.skip_missed,
        max_runs: schedule.max_runs,
        starter: schedule.starter.clone(),
    }
}

fn decode(schedule: Option<storage::Schedule>) -> Result<Schedule, Error> {
    let schedule = schedule.ok_or_else(|| missing("a schedule"))?;
    Ok(Schedule {
        cron: schedule.cron,
        time_zone: schedule.time_zone,
        workflow: schedule.workflow,
        input: schedule.input,
        labels: to_labels(schedule.labels),
        limits: to_limits(schedule.limits),
        durability: schedule.durability.map(to_durability).transpose()?,
        overlap: schedule.overlap,
        skip_missed: schedule.skip_missed,
        max_runs: schedule.max_runs,
        starter: schedule.starter,
    })
}

pub(super) fn encode_row(row: &ScheduleRow) -> storage::ScheduleRow {
    let (fired, reason) = match row.last.as_ref().map(|(_, fired)| fired) {
        None | Some(Fired::Started) => (0, ""),
        Some(Fired::Overlapped) => (1, ""),
        Some(Fired::Missed) => (2, ""),
        Some(Fired::Failed(reason)) => (3, reason.as_str()),
    };
    storage::ScheduleRow {
        schedule: Some(encode(&row.schedule)),
        set_at: row.set_at.0,
        paused: row.paused,
        next: row.next.map(|at| at.0),
        last: row.last.as_ref().map(|(at, _)| at.0),
        fired,
        reason: reason.to_owned(),
        session: row.session.map(session).unwrap_or_default(),
        started: row.started,
        skipped: row.skipped,
    }
}

pub(super) fn decode_row(row: storage::ScheduleRow) -> Result<ScheduleRow, Error> {
    let fired = match row.fired {
        0 => Fired::Started,
        1 => Fired::Overlapped,
        2 => Fired::Missed,
        3 => Fired::Failed(row.reason),
        _ => return Err(missing("what became of a slot")),
    };
    Ok(ScheduleRow {
        schedule: decode(row.schedule)?,
        set_at: Timestamp(row.set_at),
        paused: row.paused,
        next: row.next.map(Timestamp),
        last: row.last.map(|at| (Timestamp(at), fired)),
        session: (!row.session.is_empty()).then(|| to_session(&row.session)).transpose()?,
        started: row.started,
        skipped: row.skipped,
    })
}
