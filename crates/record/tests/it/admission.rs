//! Values of sessions that wait before they begin.

use std::sync::Arc;

use ids::Timestamp;
use machine::{
    Admission, Command, IfLocked, Key, Lock, LockRow, Priority, QueueLimit, QueuedRow, Row, SessionRow,
    SessionStatus,
};

use crate::values::{session, start};

/// One with every priority, and some with a rate limit and a fairness key.
fn admissions() -> impl Iterator<Item = Admission> {
    let limited = [IfLocked::Wait, IfLocked::Replace, IfLocked::ReplaceQueued].map(|if_locked| {
        let lock = Some(Lock { key: "lock".into(), limit: 173, if_locked, hold_ms: 184 });
        Admission { lock, fairness_key: "fair".into(), ..Admission::default() }
    });
    let priorities = Priority::ALL.into_iter().map(|priority| {
        let if_locked = if priority == Priority::Normal { IfLocked::Refuse } else { IfLocked::Wait };
        let lock = Lock { key: "lock".into(), limit: 173, if_locked, hold_ms: 0 };
        Admission {
            priority,
            not_before: Some(Timestamp(174)),
            delay_ms: 183,
            lock: Some(lock),
            fairness_key: String::new(),
            budgets: Vec::new(),
            trial: None,
            fairness_weight: None,
        }
    });
    priorities.chain(limited).chain([Admission { fairness_weight: Some(99), ..Admission::default() }])
}

pub(crate) fn commands() -> impl Iterator<Item = Command> {
    let tasks = |tasks, per_ms| Some(QueueLimit { tasks, per_ms });
    let limit = |limit| Command::LimitQueue { tenant: "t".into(), queue: "q".into(), limit };
    let starts = admissions().map(|admission| {
        let mut start = start();
        start.admission = admission;
        Command::StartSession(start.into())
    });
    starts.chain([None, tasks(0, 0), tasks(200, 0), tasks(200, 205)].map(limit))
}

pub(crate) fn rows(of: &SessionRow) -> Vec<(Key, Row)> {
    let id = session();
    let queued = admissions().map(|admission| {
        let (status, admitted_at) = (SessionStatus::Queued, Some(Timestamp(175)));
        let row = SessionRow { status, admission, admitted_at, ..of.clone() };
        (Key::Session(id), Row::Session(Arc::new(row)))
    });
    let (timer, place) = (Some(Timestamp(176)), Some(Timestamp(177)));
    let others = [
        (Key::Session(id), Row::Session(Arc::new(SessionRow { extended_ms: 206, ..of.clone() }))),
        (Key::Queued(id), Row::Queued(QueuedRow { timer, place: None })),
        (Key::Queued(id), Row::Queued(QueuedRow { timer: None, place })),
        (
            Key::Lock("t".into(), "lock".into()),
            Row::Lock(Box::new(LockRow {
                limit: 178,
                holders: 179,
                waiting: 180,
                holder: id,
                first: Timestamp(184),
                replaceable: None,
            })),
        ),
        (
            Key::Lock("t".into(), "lock".into()),
            Row::Lock(Box::new(LockRow { replaceable: Some(id), ..LockRow::default() })),
        ),
        (Key::QueueLimit("t".into(), "q".into()), Row::QueueLimit(QueueLimit { tasks: 201, per_ms: 0 })),
        (Key::QueueLimit("t".into(), "q".into()), Row::QueueLimit(QueueLimit { tasks: 201, per_ms: 204 })),
        (Key::LockPlace("t".into(), "lock".into(), Timestamp(181), id), Row::Present),
    ];
    queued.chain(others).collect()
}
