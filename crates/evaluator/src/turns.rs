//! Who gets the next free process.
//!
//! It goes to the tenant that has used the least processor time, and the sessions of that tenant take turns. A tenant
//! saves up nothing while it is idle, and owes nothing for time that nobody else wanted.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

/// Maximum number of a tenant's evaluations that wait. Further ones are rejected.
pub(crate) const WAITING_MAX: usize = 16_384;

/// For whom a text is evaluated.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    /// The tenant, which is charged the processor time.
    pub tenant: &'a str,
    /// What tells the tenant's sessions apart. Its requests to the API share `None`.
    pub session: Option<u128>,
}

impl<'a> Caller<'a> {
    /// A tenant's request to the API.
    #[must_use]
    pub const fn request(tenant: &'a str) -> Self {
        Self { tenant, session: None }
    }
}

/// The order within a tenant's queue: the round, in which a session has one place, and the number of the arrival.
type Place = (u64, u64);

/// The queue for some processes.
#[derive(Debug)]
pub(crate) struct Turns {
    processes: usize,
    /// Further processes for tenants that have none. An evaluation cannot be interrupted, so without them each step
    /// of a tenant would wait for the end of another tenant's evaluation.
    spare: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    accounts: HashMap<String, Account>,
    running: usize,
    arrivals: u64,
    /// The least time that a waiting tenant has used. It never falls, and a tenant that begins to wait starts there.
    floor: Duration,
}

#[derive(Debug, Default)]
struct Account {
    used: Duration,
    running: usize,
    waiting: BTreeMap<Place, (Option<u128>, oneshot::Sender<()>)>,
    /// The round that is being served. Nobody joins it any more, so it ends.
    round: u64,
    /// The last round in which each waiting session has a place.
    last_rounds: HashMap<Option<u128>, u64>,
}

/// A place in the queue, and then the right to a process, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a> {
    turns: &'a Turns,
    tenant: &'a str,
    place: Place,
    cost: Cost,
}

/// What a turn is charged.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Cost {
    /// The time from then on: a process that is killed does not say what it has used.
    Since(Instant),
    /// This processor time.
    Used(Duration),
}

impl Turns {
    pub(crate) fn new(processes: usize, spare: usize) -> Self {
        Self { processes, spare, state: Mutex::default() }
    }

    /// Waits for a process. `None` if too many of the tenant's evaluations wait already.
    pub(crate) async fn take<'a>(&'a self, caller: Caller<'a>) -> Option<Turn<'a>> {
        let (turn, granted) = self.join(caller)?;
        // The sender stays in the queue until it is used, or the turn is dropped.
        granted.await.ok().map(|()| turn)
    }

    fn join<'a>(&'a self, caller: Caller<'a>) -> Option<(Turn<'a>, oneshot::Receiver<()>)> {
        let (Caller { tenant, session }, mut state) = (caller, self.state.lock());
        state.arrivals += 1;
        let (arrival, floor) = (state.arrivals, state.floor);
        let account = state.accounts.entry(tenant.to_owned()).or_default();
        if account.waiting.len() >= WAITING_MAX {
            return None;
        }
        account.used = account.used.max(floor);
        let round =
            account.last_rounds.get(&session).map_or(account.round, |last| account.round.max(*last)) + 1;
        account.last_rounds.insert(session, round);
        let (place, (grant, granted)) = ((round, arrival), oneshot::channel());
        account.waiting.insert(place, (session, grant));
        self.grant(&mut state);
        Some((Turn { turns: self, tenant, place, cost: Cost::Used(Duration::ZERO) }, granted))
    }

    /// Hands out the free processes.
    fn grant(&self, state: &mut State) {
        while state.running < self.processes + self.spare {
            let waiting = state.accounts.values().filter(|account| !account.waiting.is_empty());
            let Some(least) = waiting.map(|account| account.used).min() else { return };
            state.floor = state.floor.max(least);
            let is_spare = state.running >= self.processes;
            let next = (state.accounts.values_mut())
                .filter(|account| !is_spare || account.running == 0)
                .filter_map(|account| {
                    let place = *account.waiting.first_key_value()?.0;
                    Some((place, account))
                })
                .min_by_key(|((_, arrival), account)| (account.used, account.running, *arrival));
            let Some((place, account)) = next else { return };
            account.round = place.0;
            account.running += 1;
            state.running += 1;
            if let Some(grant) = account.leave(place) {
                // If nobody listens, the turn is about to be dropped, which frees the process.
                let _ = grant.send(());
            }
        }
    }
}

impl Account {
    /// Takes a place out of the queue; `None` if it has had its turn.
    fn leave(&mut self, place: Place) -> Option<oneshot::Sender<()>> {
        let (session, grant) = self.waiting.remove(&place)?;
        if self.last_rounds.get(&session) == Some(&place.0) {
            self.last_rounds.remove(&session);
        }
        Some(grant)
    }
}

impl Turn<'_> {
    pub(crate) fn charge(&mut self, cost: Cost) {
        self.cost = cost;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut guard = self.turns.state.lock();
        let state = &mut *guard;
        let Some(account) = state.accounts.get_mut(self.tenant) else { return };
        if account.leave(self.place).is_none() {
            account.used += match self.cost {
                Cost::Since(start) => start.elapsed(),
                Cost::Used(used) => used,
            };
            account.running -= 1;
            state.running -= 1;
        }
        let is_contended = state.accounts.values().any(|account| !account.waiting.is_empty());
        self.turns.grant(state);
        let floor = state.floor;
        state.accounts.retain(|_, account| {
            account.running > 0 || !account.waiting.is_empty() || (is_contended && account.used > floor)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluations that have joined a queue, each with its cost in milliseconds.
    struct Waiting<'a>(&'a Turns, Vec<(Caller<'a>, u64, Turn<'a>, oneshot::Receiver<()>)>);

    impl<'a> Waiting<'a> {
        fn add(&mut self, tenant: &'a str, session: u128, cost_ms: u64, count: usize) {
            let caller = Caller { tenant, session: Some(session) };
            for _ in 0..count {
                let (turn, granted) = self.0.join(caller).unwrap();
                self.1.push((caller, cost_ms, turn, granted));
            }
        }

        /// Ends the oldest evaluation that has a process, and says whose it was.
        fn serve(&mut self) -> Caller<'a> {
            let at = self.1.iter_mut().position(|(.., granted)| granted.try_recv().is_ok()).unwrap();
            let (caller, cost_ms, mut turn, _) = self.1.remove(at);
            turn.charge(Cost::Used(Duration::from_millis(cost_ms)));
            caller
        }

        fn tenants(&mut self, count: usize) -> String {
            (0..count).map(|_| self.serve().tenant).collect()
        }
    }

    #[test]
    fn tenants_share_the_processor_time_and_save_up_none() {
        let turns = Turns::new(1, 0);
        let mut waiting = Waiting(&turns, Vec::new());
        waiting.add("a", 1, 100, 50);
        assert_eq!(waiting.tenants(10), "aaaaaaaaaa");
        waiting.add("b", 2, 30, 50);
        assert_eq!(waiting.tenants(14), "abbbbabbbabbba");
        drop(waiting);
        let state = turns.state.lock();
        assert_eq!((state.running, state.accounts.len()), (0, 0));
    }

    #[test]
    fn a_tenant_that_asks_for_one_evaluation_at_a_time_is_charged_too() {
        let turns = Turns::new(1, 0);
        let mut waiting = Waiting(&turns, Vec::new());
        waiting.add("a", 1, 100, 1);
        waiting.add("b", 2, 10, 50);
        assert_eq!(waiting.tenants(1), "a");
        waiting.add("a", 1, 100, 1);
        assert_eq!(waiting.tenants(9), "bbbbbbbbb");
    }

    #[test]
    fn the_sessions_of_a_tenant_take_turns() {
        let turns = Turns::new(1, 0);
        let mut waiting = Waiting(&turns, Vec::new());
        waiting.add("a", 1, 100, 50);
        waiting.add("a", 2, 100, 2);
        let sessions: Vec<u128> = (0..6).filter_map(|_| waiting.serve().session).collect();
        assert_eq!(sessions, [1, 1, 2, 1, 2, 1]);
    }

    #[test]
    fn the_spare_process_is_for_a_tenant_that_has_none() {
        let turns = Turns::new(2, 1);
        let mut waiting = Waiting(&turns, Vec::new());
        waiting.add("a", 1, 100, WAITING_MAX + 2);
        assert!(turns.join(Caller::request("a")).is_none());
        for _ in 0..2 {
            let (_turn, mut granted) = turns.join(Caller::request("b")).unwrap();
            assert!(granted.try_recv().is_ok());
            let (_turn, mut granted) = turns.join(Caller::request("c")).unwrap();
            assert!(granted.try_recv().is_err());
        }
        assert_eq!(turns.state.lock().running, 2);
    }
}
