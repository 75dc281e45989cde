//! `Cancel`: ends a session.

use alloc::{boxed::Box, vec::Vec};

use ids::{SessionId, Timestamp};

use crate::{
    Effect, EventData, Failure, FailureClass, Outcome, SessionError, SessionStatus, Tables,
    apply::{Result, check_len},
    limits,
    session::update::Update,
};

pub(crate) fn cancel<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    session: SessionId,
    reason: &str,
    effects: &mut Vec<Effect>,
) -> Result {
    check_len("reason", reason.len(), limits::MESSAGE_BYTES_MAX)?;
    // Canceling is idempotent.
    if tables.session(session).is_some_and(|row| row.status == SessionStatus::Canceled) {
        return Ok(Outcome::Done);
    }
    Update::load(tables, now, session, effects)?.cancel(reason);
    Ok(Outcome::Done)
}

impl<T: Tables> Update<'_, T> {
    pub(crate) fn cancel(mut self, reason: &str) {
        self.event(None, EventData::SessionCanceled { reason: reason.into() });
        let failure = Failure::new(FailureClass::Permanent, "canceled", reason);
        self.row.error = Some(Box::new(SessionError { step: None, failure }));
        self.end(SessionStatus::Canceled);
        self.finish();
    }
}
