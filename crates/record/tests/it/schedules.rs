//! Values of schedules.

use ids::Timestamp;
use machine::{
    Durability, Fired, Key, Row, Schedule, ScheduleRow, ScheduleUpdate, SessionLimits, SlotAction,
};

use crate::values::{session, start};

fn schedule() -> Schedule {
    Schedule {
        cron: "0 2 * * *".into(),
        time_zone: "Europe/Berlin".into(),
        workflow: "w".into(),
        input: "{}".into(),
        labels: vec![("a".into(), "b".into())],
        limits: SessionLimits { steps: 164, ..SessionLimits::default() },
        durability: Some(Durability::Geo),
        overlap: true,
        skip_missed: true,
        max_runs: 0,
        starter: None,
    }
}

pub(crate) fn updates() -> Vec<ScheduleUpdate> {
    let next = Some(Timestamp(165));
    let fire = |action| ScheduleUpdate::Fire { slot: Timestamp(166), next, action };
    vec![
        ScheduleUpdate::Set { schedule: Box::new(schedule()), next },
        ScheduleUpdate::Set {
            schedule: Box::new(Schedule {
                durability: None,
                overlap: false,
                skip_missed: false,
                ..schedule()
            }),
            next: None,
        },
        ScheduleUpdate::Pause,
        ScheduleUpdate::Resume { next },
        ScheduleUpdate::Remove,
        fire(SlotAction::Start(Box::new(start()))),
        fire(SlotAction::Miss),
        fire(SlotAction::Fail("why".into())),
        ScheduleUpdate::Set { schedule: Box::new(Schedule { max_runs: 3, ..schedule() }), next },
        fire(SlotAction::Record(Some(session()))),
        fire(SlotAction::Record(None)),
    ]
}

pub(crate) fn rows() -> Vec<(Key, Row)> {
    let new = ScheduleRow {
        schedule: schedule(),
        set_at: Timestamp(167),
        paused: true,
        next: None,
        last: None,
        session: None,
        started: 168,
        skipped: 169,
    };
    let fired = [Fired::Started, Fired::Overlapped, Fired::Missed, Fired::Failed("why".into())];
    let fired = fired.into_iter().map(|fired| ScheduleRow {
        paused: false,
        next: Some(Timestamp(170)),
        last: Some((Timestamp(171), fired)),
        session: Some(session()),
        ..new.clone()
    });
    let key = || Key::Schedule("t".into(), "s".into());
    let mut rows: Vec<(Key, Row)> = fired.map(|row| (key(), Row::Schedule(Box::new(row)))).collect();
    rows.push((key(), Row::Schedule(Box::new(new))));
    rows.push((Key::ScheduleSlot(Timestamp(172), "t".into(), "s".into()), Row::Present));
    rows
}
