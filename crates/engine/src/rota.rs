//! A semaphore at which tenants take turns, so that one waits for one job of each other, however many those have.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Work that belongs to a tenant. Finding that may take a read, so it is asked only if the work has to wait.
pub(crate) trait Owned: Sync {
    fn tenant(&self) -> String;
}

#[cfg(test)]
impl Owned for &str {
    fn tenant(&self) -> String {
        (*self).to_owned()
    }
}

#[derive(Debug)]
pub(crate) struct Rota(Mutex<State>);

#[derive(Debug)]
struct State {
    /// Negative while loans that have ended are not repaid. Nobody waits while it is positive.
    free: isize,
    /// The tenants that wait, the next one first.
    lines: VecDeque<(String, VecDeque<oneshot::Sender<()>>)>,
}

/// Allows work to run, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn<'a>(&'a Rota);

/// One more turn, until it is dropped.
pub(crate) struct Loan<'a>(&'a Rota);

/// A place in line. Dropping it passes on a turn that it has got and not taken.
struct Place<'a> {
    rota: &'a Rota,
    granted: oneshot::Receiver<()>,
}

impl Rota {
    pub(crate) const fn new(turns: isize) -> Self {
        Self(Mutex::new(State { free: turns, lines: VecDeque::new() }))
    }

    pub(crate) async fn acquire(&self, work: &dyn Owned) -> Turn<'_> {
        if !self.try_take() {
            let mut place = Place { rota: self, granted: self.enqueue(work.tenant()) };
            // The sender is dropped only by a grant, or after this receiver.
            let _ = (&mut place.granted).await;
        }
        Turn(self)
    }

    pub(crate) fn lend(&self) -> Loan<'_> {
        self.add();
        Loan(self)
    }

    fn try_take(&self) -> bool {
        let mut state = self.0.lock();
        let is_free = state.free > 0;
        state.free -= isize::from(is_free);
        is_free
    }

    fn enqueue(&self, tenant: String) -> oneshot::Receiver<()> {
        let (mut state, (grant, granted)) = (self.0.lock(), oneshot::channel());
        match state.lines.iter_mut().find(|(name, _)| *name == tenant) {
            Some((_, line)) => line.push_back(grant),
            None => state.lines.push_back((tenant, VecDeque::from([grant]))),
        }
        state.pass_on();
        granted
    }

    fn add(&self) {
        let mut state = self.0.lock();
        state.free += 1;
        state.pass_on();
    }
}

impl State {
    fn pass_on(&mut self) {
        while self.free > 0
            && let Some((tenant, mut line)) = self.lines.pop_front()
        {
            // Those that have stopped waiting are passed over.
            let is_granted = std::iter::from_fn(|| line.pop_front()).any(|grant| grant.send(()).is_ok());
            self.free -= isize::from(is_granted);
            if !line.is_empty() {
                self.lines.push_back((tenant, line));
            }
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.add();
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.0.lock().free -= 1;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.granted.close();
        if self.granted.try_recv().is_ok() {
            self.rota.add();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn tenants_take_turns() {
        let (rota, tenants) = (Rota::new(1), ["a", "a", "a", "b", "b", "c"]);
        let mut held = rota.acquire(&"a").now_or_never().unwrap();
        let mut waiting: Vec<_> =
            tenants.iter().map(|tenant| (*tenant, Box::pin(rota.acquire(tenant)))).collect();
        assert!(waiting.iter_mut().all(|(_, wait)| wait.now_or_never().is_none()));
        let mut order = String::new();
        while !waiting.is_empty() {
            drop(held);
            let mut polled = waiting.iter_mut().enumerate();
            let (at, turn) = polled.find_map(|(at, (_, wait))| Some((at, wait.now_or_never()?))).unwrap();
            order.push_str(waiting.remove(at).0);
            held = turn;
        }
        assert_eq!(order, "abcaba");
    }

    #[test]
    fn a_wait_that_is_given_up_keeps_no_turn() {
        let rota = Rota::new(1);
        let held = rota.acquire(&"a").now_or_never().unwrap();
        assert!(rota.acquire(&"a").now_or_never().is_none());
        let mut granted = Box::pin(rota.acquire(&"a"));
        assert!(granted.as_mut().now_or_never().is_none());
        drop((held, granted));
        assert_eq!(rota.0.lock().free, 1);
    }
}
