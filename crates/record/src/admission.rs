//! When sessions begin: requests, and the rows of those that wait.

use std::sync::Arc;

use ids::Timestamp;
use machine::{Admission, IfLocked, Lock, LockRow, Priority, QueuedRow};

use super::{
    common::{session, to_session},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, admission},
};

pub(super) fn encode(of: &Admission) -> Option<storage::Admission> {
    if *of == Admission::default() {
        return None;
    }
    let priority = match of.priority {
        Priority::Normal => 0,
        Priority::Highest => 1,
        Priority::High => 2,
        Priority::Low => 3,
        Priority::Lowest => 4,
    };
    let lock = of.lock.as_ref().map(lock);
    let (not_before, delay_ms) = (of.not_before.map(|at| at.0), of.delay_ms);
    Some(storage::Admission {
        priority,
        not_before,
        lock,
        delay_ms,
        fairness_key: of.fairness_key.clone(),
        budgets: of.budgets.iter().map(super::key_budget::encode).collect(),
        trial: of.trial.as_deref().map(super::review::encode_trial),
        fairness_weight: of.fairness_weight,
    })
}

pub(super) fn decode(of: Option<storage::Admission>) -> Result<Admission, Error> {
    let Some(of) = of else { return Ok(Admission::default()) };
    let priority = match of.priority {
        0 => Priority::Normal,
        1 => Priority::Highest,
        2 => Priority::High,
        3 => Priority::Low,
        4 => Priority::Lowest,
        _ => return Err(missing("a priority")),
    };
    let lock = of.lock.map(to_lock).transpose()?;
    Ok(Admission {
        priority,
        not_before: of.not_before.map(Timestamp),
        delay_ms: of.delay_ms,
        lock,
        fairness_key: of.fairness_key,
        budgets: of.budgets.into_iter().map(super::key_budget::decode).collect(),
        trial: of.trial.map(|trial| super::review::decode_trial(*trial)).transpose()?.map(Arc::new),
        fairness_weight: of.fairness_weight,
    })
}

pub(super) fn lock(lock: &Lock) -> admission::Lock {
    let Lock { key, limit, if_locked, hold_ms } = lock.clone();
    let if_locked = match if_locked {
        IfLocked::Wait => 0,
        IfLocked::Refuse => 1,
        IfLocked::Replace => 2,
        IfLocked::ReplaceQueued => 3,
    };
    admission::Lock { key, limit, if_locked, hold_ms }
}

pub(super) fn to_lock(
    admission::Lock { key, limit, if_locked, hold_ms }: admission::Lock,
) -> Result<Lock, Error> {
    let if_locked = match if_locked {
        0 => IfLocked::Wait,
        1 => IfLocked::Refuse,
        2 => IfLocked::Replace,
        3 => IfLocked::ReplaceQueued,
        _ => return Err(missing("an option of a lock")),
    };
    Ok(Lock { key, limit, if_locked, hold_ms })
}

pub(super) fn encode_queued(row: QueuedRow) -> storage::QueuedRow {
    storage::QueuedRow { timer: row.timer.map(|at| at.0), place: row.place.map(|at| at.0) }
}

pub(super) fn decode_queued(row: storage::QueuedRow) -> QueuedRow {
    QueuedRow { timer: row.timer.map(Timestamp), place: row.place.map(Timestamp) }
}

pub(super) fn encode_lock(row: LockRow) -> storage::LockRow {
    let LockRow { limit, holders, waiting, holder, first, replaceable } = row;
    let replaceable = replaceable.map(session);
    storage::LockRow { limit, holders, waiting, holder: session(holder), first: first.0, replaceable }
}

pub(super) fn decode_lock(row: &storage::LockRow) -> Result<LockRow, Error> {
    let storage::LockRow { limit, holders, waiting, first, .. } = *row;
    let replaceable = row.replaceable.as_deref().map(to_session).transpose()?;
    Ok(LockRow {
        limit,
        holders,
        waiting,
        holder: to_session(&row.holder)?,
        first: Timestamp(first),
        replaceable,
    })
}
