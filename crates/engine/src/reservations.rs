//! Keeps parallel calls of models within the budgets of their sessions, without a commit.
//!
//! A call reserves its estimate with its session and with every ancestor that limits tokens or cost, until its outcome
//! is applied. It starts only while spent and reserved together are below each limit. So the last call to start is the
//! only one that can exceed a limit. A new leader has no calls under way, and so no reservations.

use std::{pin::pin, sync::Arc};

use hashbrown::HashMap;
use ids::SessionId;
use machine::{SessionLimits, SessionRow, SessionUsage, Usage};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{permits::Permit, work::Job};

/// The reservations of a shard's sessions.
#[derive(Debug, Default)]
pub(crate) struct Reservations(Mutex<Accounts>);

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
pub(crate) struct Reservation<'a> {
    reservations: &'a Reservations,
    sessions: Vec<SessionId>,
    estimate: Usage,
}

/// A session that limits a call, with what it has used.
type Budget = (SessionId, SessionLimits, Usage);

/// What the rows say about a call.
enum Standing {
    /// Its work is no longer needed.
    Gone,
    /// A session is paused, or at a limit.
    Blocked,
    /// It may start if these have room.
    Within(Vec<Budget>),
}

/// The first account whose calls under way may use up its budget.
fn full<'a>(accounts: &'a Accounts, budgets: &[Budget]) -> Option<&'a Account> {
    budgets.iter().find_map(|&(id, limits, mut models)| {
        let account = accounts.get(&id)?;
        models += account.reserved;
        limits.exceeded_by(SessionUsage { models, ..SessionUsage::default() }).map(|_| account)
    })
}

impl Reservations {
    fn open(&self, accounts: &mut Accounts, budgets: &[Budget], estimate: Usage) -> Reservation<'_> {
        for (id, ..) in budgets {
            let account = accounts.entry(*id).or_default();
            account.calls += 1;
            account.reserved += estimate;
        }
        Reservation { reservations: self, sessions: budgets.iter().map(|(id, ..)| *id).collect(), estimate }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        for id in &self.sessions {
            let mut accounts = self.reservations.0.lock();
            let Some(account) = accounts.get_mut(id) else { continue };
            let (reserved, estimate) = (&mut account.reserved, self.estimate);
            reserved.tokens_in = reserved.tokens_in.saturating_sub(estimate.tokens_in);
            reserved.tokens_out = reserved.tokens_out.saturating_sub(estimate.tokens_out);
            reserved.cost_microusd = reserved.cost_microusd.saturating_sub(estimate.cost_microusd);
            account.calls -= 1;
            account.settled.notify_waiters();
            if account.calls == 0 {
                accounts.remove(id);
            }
        }
    }
}

impl Job {
    /// Waits until the budgets have room for a call. `None` if the call must not be made.
    pub(crate) async fn reserve(&self, estimate: Usage, permit: &mut Permit<'_>) -> Option<Reservation<'_>> {
        let reservations = &self.context.reservations;
        loop {
            let (settled, wait);
            {
                // The rows are read under the lock, so that a call that ends meanwhile counts as spent or as reserved.
                let mut accounts = reservations.0.lock();
                settled = match self.standing() {
                    Standing::Gone => return None,
                    Standing::Blocked => None,
                    Standing::Within(budgets) => {
                        match full(&accounts, &budgets).map(|full| Arc::clone(&full.settled)) {
                            None => return Some(reservations.open(&mut accounts, &budgets, estimate)),
                            settled => settled,
                        }
                    }
                };
                // It sees every notification from now on, although it has not been polled.
                wait = settled.as_deref().map(Notify::notified);
            }
            let Some(wait) = wait else {
                // The machine holds the step back, and pauses or fails the session that is at its limit.
                while !workers::redispatch(&self.context.group, &[self.work]).await {}
                return None;
            };
            permit.released(pin!(wait)).await;
        }
    }

    fn standing(&self) -> Standing {
        let standing = self.read(|rows| {
            let ancestors = rows.session.ancestors(rows.view);
            let all =
                ancestors.iter().map(|(id, row)| (*id, &**row)).chain([(self.work.session, rows.session)]);
            let all: Vec<(SessionId, &SessionRow)> = all.collect();
            if all.iter().any(|(_, row)| row.is_blocked(SessionUsage::default())) {
                return Ok(Standing::Blocked);
            }
            let limited = all.iter().filter(|(_, row)| row.limits.tokens > 0 || row.limits.cost_microusd > 0);
            Ok(Standing::Within(
                limited.map(|(id, row)| (*id, row.limits, row.total_usage().models)).collect(),
            ))
        });
        match standing {
            Ok(Some(standing)) => standing,
            _ if self.is_gone() => Standing::Gone,
            // The rows cannot be read. Under its next dispatch, the step waits until they can.
            _ => Standing::Blocked,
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
