//! `Redispatch`: a new leader raises the fencing token of work that may have been lost, then re-sends it.
//! `GiveBack` does so for work that is known not to be lost.

use alloc::vec::Vec;

use ids::{Dispatch, SessionId, StepId, Timestamp};

use crate::{
    Effect, EventData, Outcome, StepStatus, Tables,
    apply::{Result, check_len},
    limits,
    session::update::Update,
};

pub(crate) fn redispatch<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    steps: &[(SessionId, StepId)],
    may_be_lost: bool,
    effects: &mut Vec<Effect>,
) -> Result {
    check_len("steps", steps.len(), limits::REDISPATCH_PER_COMMAND)?;
    for &(session, step) in steps {
        // A step that ended in the meantime needs no work.
        let Ok(mut update) = Update::load(tables, now, session, effects) else { continue };
        let Some(mut row) = update.step(step).filter(|row| row.status == StepStatus::Ready) else { continue };
        row.dispatch = Dispatch(row.dispatch.0 + 1);
        update.event(Some(step), EventData::StepRedispatched { dispatch: row.dispatch });
        if may_be_lost {
            update.measure_repeated_attempt(step);
        }
        update.row.active -= 1; // `dispatch_step` counts it again.
        update.dispatch_step(step, row);
        update.finish();
    }
    Ok(Outcome::Done)
}
