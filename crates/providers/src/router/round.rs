//! Shows calls that run side by side to a supervisor, which follows only one at a time.

use std::collections::BTreeMap;

use machine::Call;
use parking_lot::Mutex;

use crate::Supervisor;

/// Calls of one model. Those in flight count as one call with the tokens of all, so a crash loses the cost of none.
pub(super) struct Round<'a> {
    supervisor: &'a dyn Supervisor,
    /// By the number of their lane.
    running: Mutex<BTreeMap<usize, Call>>,
}

/// Supervises one call of a round at a time.
pub(super) struct Lane<'a> {
    round: &'a Round<'a>,
    number: usize,
}

impl<'a> Round<'a> {
    pub(super) fn new(supervisor: &'a dyn Supervisor) -> Self {
        Self { supervisor, running: Mutex::default() }
    }

    pub(super) fn lane(&'a self, number: usize) -> Lane<'a> {
        Lane { round: self, number }
    }

    fn show(&self, running: &BTreeMap<usize, Call>) {
        let sum = running.values().cloned().reduce(|mut sum, call| {
            if let Some((total, charge)) = sum.charge.as_mut().zip(call.charge) {
                total.usage += charge.usage;
                total.token_details += charge.token_details;
            }
            sum
        });
        if let Some(sum) = sum {
            self.supervisor.progressed(&sum);
        }
    }
}

impl Supervisor for Lane<'_> {
    fn progressed(&self, call: &Call) {
        let mut running = self.round.running.lock();
        running.insert(self.number, call.clone());
        self.round.show(&running);
    }

    fn ended(&self, call: &Call) {
        let mut running = self.round.running.lock();
        running.remove(&self.number);
        // What a supervisor has noted of a call may stand until the call is recorded, so it must not include others.
        self.round.supervisor.progressed(call);
        self.round.supervisor.ended(call);
        self.round.show(&running);
    }
}

#[cfg(test)]
mod tests {
    use machine::Charge;

    use super::*;

    /// The tokens that would count after a crash: the last note of each call.
    #[derive(Default)]
    struct Journal(Mutex<(u64, u64)>);

    impl Supervisor for Journal {
        fn progressed(&self, call: &Call) {
            self.0.lock().1 = call.charge.unwrap().usage.tokens_in;
        }

        fn ended(&self, _: &Call) {
            let (ended, running) = &mut *self.0.lock();
            *ended += std::mem::take(running);
        }
    }

    #[test]
    fn a_crash_finds_the_tokens_of_each_call_once() {
        let call = |tokens| {
            let mut charge = Charge::default();
            charge.usage.tokens_in = tokens;
            Call { charge: Some(charge), ..Call::default() }
        };
        let journal = Journal::default();
        let round = Round::new(&journal);
        let lanes = [0, 1, 2].map(|number| round.lane(number));
        for (lane, tokens) in lanes.iter().zip([1, 10, 100]) {
            lane.progressed(&call(tokens));
        }
        assert_eq!(*journal.0.lock(), (0, 111));
        lanes[1].ended(&call(20));
        assert_eq!(*journal.0.lock(), (20, 101));
        lanes[0].ended(&call(1));
        lanes[2].ended(&call(100));
        assert_eq!(*journal.0.lock(), (121, 0));
    }
}
