//! What a node holds, has reserved and waits for of one resource: the bookkeeping, without the network.

use std::{sync::Arc, time::Duration};

use geo::{Grant, Holding, Report};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::resource::{NotReady, Reading, Resource};

/// For how long after its last demand a node keeps a spare share.
const ACTIVE: Duration = Duration::from_secs(60);
/// For how long an answer of the witness is reason enough to refuse.
const FRESH: Duration = Duration::from_millis(500);

/// Reads the use of the account's resource.
pub(crate) trait Read: FnOnce() -> Result<Option<Reading>, NotReady> {}

impl<F: FnOnce() -> Result<Option<Reading>, NotReady>> Read for F {}

/// What a request wants of a resource.
#[derive(Debug, Clone)]
pub struct Ask {
    /// The resource.
    pub resource: Resource,
    /// How much room the world must have.
    pub need: u64,
    /// How much is reserved. If the world has less room, the request needs all of that.
    pub amount: u64,
}

/// The world has no room for an [`Ask`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Full {
    /// The resource that is at its limit.
    pub resource: Resource,
    /// What all regions use, apart from what only other nodes of this one see.
    pub used: u64,
    /// The limit.
    pub limit: u64,
}

/// An amount that is reserved until this is dropped. Keep it until its meter includes it.
#[derive(Debug)]
#[must_use]
pub struct Taken {
    account: Arc<Account>,
    amount: u64,
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.account.state.lock().reserved -= u128::from(self.amount);
        self.account.changed.notify_one();
    }
}

#[derive(Debug, Default)]
pub(crate) struct Account {
    /// Held by the request that is next, so that a change wakes one, however many wait.
    turn: tokio::sync::Mutex<()>,
    pub(crate) changed: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    holding: Holding,
    /// The latest answer, and when it arrived.
    grant: Option<(Grant, Duration)>,
    reserved: u128,
    /// The amounts of the requests that wait.
    waiting: u128,
    /// The need of the one whose turn it is, if it did not fit.
    need: u64,
    demanded_at: Option<Duration>,
    /// Whether the next round reports it.
    is_due: bool,
}

/// A request that has not been decided.
pub(crate) struct Waiter<'a> {
    account: &'a Arc<Account>,
    ask: &'a Ask,
    turn: Option<tokio::sync::MutexGuard<'a, ()>>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.account.state.lock();
        state.waiting -= u128::from(self.ask.amount);
        if self.turn.is_some() {
            state.need = 0;
        }
    }
}

impl Waiter<'_> {
    /// Reserves the amount, or refuses it. `None` if that takes a larger share, or the end of a reservation.
    pub(crate) fn decide(&self, now: Duration, read: impl Read) -> Option<Result<Option<Taken>, Full>> {
        let (account, Ask { resource, need, amount }) = (self.account, self.ask);
        // Before the meter, so that a reservation that ends meanwhile counts twice instead of not at all.
        let reserved = narrow(account.state.lock().reserved);
        let Some(Reading { limit, used, own, .. }) = read().ok()? else { return Some(Ok(None)) };
        let (used, mut state) = (used.saturating_add(own), account.state.lock());
        let claimed = used.saturating_add(reserved);
        let left =
            limit.saturating_sub(claimed).saturating_sub(state.grant.map_or(0, |(of, _)| of.elsewhere));
        // Otherwise each region could begin a last call with a small part of what is left.
        let room = left.min(*amount).max(*need);
        if claimed.saturating_add(room) <= state.holding.share(now, limit) {
            state.reserved += u128::from(*amount);
            return Some(Ok(Some(Taken { account: Arc::clone(account), amount: *amount })));
        }
        let fresh = state.grant.filter(|(grant, at)| grant.is_complete && now < *at + FRESH);
        let world = fresh.map(|(grant, _)| used.saturating_add(grant.elsewhere));
        if let Some(used) = world.filter(|used| used.saturating_add(*need) > limit) {
            return Some(Err(Full { resource: resource.clone(), used, limit }));
        }
        state.need = room;
        None
    }
}

impl Account {
    /// Has the resource reported, and kept with a spare share.
    pub(crate) fn demand(&self, now: Duration) {
        let mut state = self.state.lock();
        (state.demanded_at, state.is_due) = (Some(now), true);
    }

    /// Waits for the turn of a request.
    pub(crate) async fn enter<'a>(self: &'a Arc<Self>, ask: &'a Ask) -> Waiter<'a> {
        self.state.lock().waiting += u128::from(ask.amount);
        let mut waiter = Waiter { account: self, ask, turn: None };
        waiter.turn = Some(self.turn.lock().await);
        waiter
    }

    pub(crate) fn share(&self, now: Duration, limit: u64) -> u64 {
        self.state.lock().holding.share(now, limit)
    }

    /// What the other regions use, if the witness has said so.
    pub(crate) fn elsewhere(&self) -> Option<u64> {
        self.state.lock().grant.map(|(grant, _)| grant.elsewhere)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.state.lock().waiting > 0
    }

    pub(crate) fn is_due(&self) -> bool {
        self.state.lock().is_due
    }

    /// Sets whether the next round reports it. Returns whether it would have.
    pub(crate) fn set_due(&self, is_due: bool) -> bool {
        std::mem::replace(&mut self.state.lock().is_due, is_due)
    }

    /// `None` if the resource has no limit.
    pub(crate) fn report(&self, now: Duration, read: impl Read) -> Result<Option<Report>, NotReady> {
        // Before the meter, which then includes whatever was done under a larger share, and is no longer reserved.
        let (mut holding, reserved) = {
            let state = self.state.lock();
            (state.holding, narrow(state.reserved))
        };
        let Some(Reading { limit, used, own, claimed, demand, capacity }) = read()? else {
            // The witness will forget the share, so it must not come back with the limit.
            self.forget();
            return Ok(None);
        };
        let mut state = self.state.lock();
        let held = holding.share(now, limit);
        state.holding.share(now, limit);
        let claimed = claimed.saturating_add(reserved);
        let demand = demand.saturating_add(reserved).saturating_add(narrow(state.waiting));
        if demand > 0 {
            state.demanded_at = Some(now);
        }
        let need = if state.need > 0 { claimed.saturating_add(state.need) } else { demand.min(1) };
        let is_active = state.demanded_at.is_some_and(|at| now < at + ACTIVE);
        Ok(Some(Report { limit, used, own, claimed, need, demand, capacity, held, is_active }))
    }

    /// Takes the answer to a report.
    pub(crate) fn accept(&self, (sent, now): (Duration, Duration), report: &Report, grant: Grant) {
        let mut state = self.state.lock();
        state.holding.accept((sent, now), report.limit, grant);
        state.grant = Some((grant, now));
        state.is_due |= report.is_active || report.held > 0 || report.claimed > 0 || grant.share > 0;
        self.changed.notify_one();
    }

    /// Gives up the share, and what the witness has said.
    pub(crate) fn forget(&self) {
        let mut state = self.state.lock();
        (state.holding, state.grant) = (Holding::default(), None);
    }
}

/// Estimates come from workflows, so their sum may be beyond any limit.
fn narrow(sum: u128) -> u64 {
    u64::try_from(sum).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use machine::Quota;

    use super::*;
    use crate::resource::Kind;

    #[tokio::test]
    async fn a_request_waits_for_a_share_and_is_refused_only_at_the_limit_of_the_world() {
        let (account, now) = (Arc::new(Account::default()), Duration::from_secs(100));
        let ask = Ask { resource: Kind::Quota(Quota::Sessions).of("t"), need: 1, amount: 1 };
        let read = |used| move || Ok(Some(Reading::of_region(10, used)));
        let answer = |share, elsewhere| {
            let report = account.report(now, read(3)).unwrap().unwrap();
            account.accept(
                (now, now),
                &report,
                Grant { share, elsewhere, is_complete: true, ..Grant::default() },
            );
            (report.held, report.claimed, report.need)
        };
        let waiter = account.enter(&ask).await;
        assert!(waiter.decide(now, read(3)).is_none());
        assert_eq!(answer(4, 6), (0, 0, 1));
        let taken = waiter.decide(now, read(3)).unwrap().unwrap();
        assert!(
            taken.is_some() && waiter.decide(now, read(3)).is_none(),
            "the reservation may come to nothing"
        );
        assert_eq!(answer(4, 6), (4, 1, 2));
        drop(taken);
        let full = waiter.decide(now, read(4)).unwrap().unwrap_err();
        assert_eq!((full.used, full.limit), (10, 10));
        assert!(waiter.decide(now + FRESH, read(4)).is_none(), "the other regions may use less by now");
        drop(waiter);
        assert_eq!(answer(4, 5), (4, 0, 0));

        let call = Ask { amount: 50, ..ask.clone() };
        let waiter = account.enter(&call).await;
        assert!(waiter.decide(now, read(3)).is_none(), "a large estimate needs all that is left");
        assert_eq!(answer(5, 5), (4, 0, 2));
        assert!(waiter.decide(now, read(3)).unwrap().unwrap().is_some());
    }
}
