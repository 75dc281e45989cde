//! Keeps parallel calls of models within the budgets of their sessions, without a commit.
//!
//! A call reserves its estimate with its session and with every ancestor that limits tokens or cost, until its outcome
//! is applied. It starts only while spent and reserved together are below each limit. So the last call to start is the
//! only one that can exceed a limit. A new leader has no calls under way, and so no reservations.

use std::sync::Arc;

use hashbrown::HashMap;
use ids::SessionId;
use machine::{PauseReason, SessionLimits, SessionUsage, Usage};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bill::without;

/// The reservations of a shard's sessions.
#[derive(Debug, Default, Clone)]
pub(crate) struct Reservations(Arc<Mutex<Accounts>>);

type Accounts = HashMap<SessionId, Account>;

/// The calls under way below one session.
#[derive(Debug, Default)]
struct Account {
    calls: usize,
    reserved: Usage,
    /// Wakes the calls that wait whenever one has ended.
    settled: Arc<Notify>,
}

/// The estimate of a call, reserved until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    reservations: Reservations,
    sessions: Vec<SessionId>,
    estimate: Usage,
}

/// A session that limits a call, with what it has used.
pub(crate) type Budget = (SessionId, SessionLimits, Usage);

/// Why a call gets no reservation.
pub(crate) enum Denial {
    /// Its work is no longer needed.
    Gone,
    /// A session is paused or at a limit, and the machine holds its work back.
    Blocked,
    /// A budget is used up.
    Exceeded(PauseReason),
}

/// The limit that a budget has reached.
fn exceeded(&(_, limits, models): &Budget) -> Option<PauseReason> {
    limits.exceeded_by(SessionUsage { models, ..SessionUsage::default() })
}

/// The first account whose calls under way may use up its budget.
fn full<'a>(accounts: &'a Accounts, budgets: &[Budget]) -> Option<&'a Account> {
    budgets.iter().find_map(|&(id, limits, mut models)| {
        let account = accounts.get(&id)?;
        models += account.reserved;
        exceeded(&(id, limits, models)).map(|_| account)
    })
}

impl Reservations {
    /// Waits until the budgets that `read` returns have room for a call, or one has none left.
    pub(crate) async fn reserve(
        &self,
        estimate: Usage,
        read: impl Fn() -> Result<Vec<Budget>, Denial>,
    ) -> Result<Reservation, Denial> {
        loop {
            let (settled, wait);
            {
                // The rows are read under the lock, so that a call that ends meanwhile counts as spent or as reserved.
                let mut accounts = self.0.lock();
                let budgets = read()?;
                let Some(account) = full(&accounts, &budgets) else {
                    // Only now that no call is under way, because the failure would break those off.
                    if let Some(reason) = budgets.iter().find_map(exceeded) {
                        return Err(Denial::Exceeded(reason));
                    }
                    return Ok(self.open(&mut accounts, &budgets, estimate));
                };
                settled = Arc::clone(&account.settled);
                // It sees every notification from now on, although it has not been polled.
                wait = settled.notified();
            }
            wait.await;
        }
    }

    fn open(&self, accounts: &mut Accounts, budgets: &[Budget], estimate: Usage) -> Reservation {
        for (id, ..) in budgets {
            let account = accounts.entry(*id).or_default();
            account.calls += 1;
            account.reserved += estimate;
        }
        let sessions = budgets.iter().map(|(id, ..)| *id).collect();
        Reservation { reservations: self.clone(), sessions, estimate }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        for id in &self.sessions {
            let mut accounts = self.reservations.0.lock();
            let Some(account) = accounts.get_mut(id) else { continue };
            account.reserved = without(account.reserved, self.estimate);
            account.calls -= 1;
            account.settled.notify_waiters();
            if account.calls == 0 {
                accounts.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_start_while_spent_and_reserved_are_below_the_limit() {
        let tokens = |tokens_out| Usage { tokens_out, ..Usage::default() };
        let budgets =
            [(SessionId::default(), SessionLimits { tokens: 100, ..SessionLimits::default() }, tokens(30))];
        let reservations = Reservations::default();
        let start = || {
            let mut accounts = reservations.0.lock();
            let has_room = full(&accounts, &budgets).is_none();
            has_room.then(|| reservations.open(&mut accounts, &budgets, tokens(40)))
        };
        let (first, second) = (start(), start());
        assert!(first.is_some() && second.is_some() && start().is_none());
        drop(first);
        assert!(start().is_some());
        drop(second);
        assert!(reservations.0.lock().is_empty());
    }
}
