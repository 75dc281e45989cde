//! Limits how many threads compute on large values at once.
//!
//! The system shares the cores among threads. Dozens of these would leave Raft's two so little that leaders lose their
//! leases, and each new leader would begin the same work again.

use std::{
    cell::Cell,
    sync::{Condvar, Mutex, PoisonError},
    time::Duration,
};

thread_local! {
    static HAS_TURN: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug)]
pub(crate) struct Turns {
    max: usize,
    /// If no work ends for this long, work begins without a free turn: its caller may hold a lock for which the running
    /// work waits.
    patience: Duration,
    counts: Mutex<Counts>,
    ended: Condvar,
}

/// How much work there has been so far. It begins in the order of its arrival.
#[derive(Debug)]
struct Counts {
    arrived: usize,
    ended: usize,
}

impl Turns {
    pub(crate) const fn new(max: usize, patience: Duration) -> Self {
        Self { max, patience, counts: Mutex::new(Counts { arrived: 0, ended: 0 }), ended: Condvar::new() }
    }

    /// Blocks until it is this thread's turn. Work within work shares that turn.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let _turn = (!HAS_TURN.get()).then(|| self.take());
        work()
    }

    fn take(&self) -> Turn<'_> {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.arrived += 1;
        let number = counts.arrived;
        while number > counts.ended + self.max {
            let before = counts.ended;
            let waited =
                self.ended.wait_timeout_while(counts, self.patience, |counts| counts.ended == before);
            counts = waited.unwrap_or_else(PoisonError::into_inner).0;
            if counts.ended == before {
                break;
            }
        }
        HAS_TURN.set(true);
        Turn(self)
    }
}

struct Turn<'a>(&'a Turns);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        HAS_TURN.set(false);
        self.0.counts.lock().unwrap_or_else(PoisonError::into_inner).ended += 1;
        self.0.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering::SeqCst},
        thread,
    };

    use super::*;

    #[test]
    fn many_threads_work_two_at_a_time_even_with_nested_work() {
        let turns = Turns::new(2, Duration::from_secs(600));
        let (running, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let work = || {
            most.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            turns.run(thread::yield_now);
            running.fetch_sub(1, SeqCst);
        };
        thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| (0..20).for_each(|_| turns.run(work)));
            }
        });
        assert!(most.into_inner() <= 2);
    }

    #[test]
    fn work_that_waits_for_waiting_work_ends() {
        let turns = Turns::new(1, Duration::from_millis(1));
        let waited = turns.run(|| thread::scope(|scope| scope.spawn(|| turns.run(|| 7)).join()));
        assert_eq!(waited.ok(), Some(7));
    }
}
