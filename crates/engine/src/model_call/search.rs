//! Finds the most of a refused request that a vendor accepts, by bisection and within a number of calls.
//!
//! A refusal rarely says which part has caused it, and no two vendors say that alike.

use std::mem::take;

/// Maximum number of calls after the one that was refused. They find one part among 64.
const CALLS_MAX: usize = 9;
/// The same once the texts are accepted, if files had to be left out before. The vendor then probably counts them, and
/// keeping as many as it takes would have the next one refused as well.
const CALLS_FOR_FILES_AGAIN: usize = 2;

/// The state of a search. Each accepted trial has all parts of the one before, so the last has the best answer.
pub(super) struct Search<T> {
    /// What the vendor has accepted together.
    kept: Vec<T>,
    /// What the present call has besides.
    added: Vec<T>,
    /// With these too, the request is refused.
    suspects: Vec<T>,
    /// What waits until the suspects are settled.
    untried: Vec<T>,
    calls: usize,
    calls_max: usize,
    has_answer: bool,
    has_files_again: bool,
}

impl<T: Clone> Search<T> {
    /// Both lists begin with what is most worth keeping. `is_again` if files have been left out before.
    pub(super) fn new(texts: Vec<T>, files: Vec<T>, is_again: bool) -> Self {
        let has_files_again = is_again && !files.is_empty();
        // Files are the usual cause, so the first trial has all texts.
        let (added, suspects) = if files.is_empty() { (Vec::new(), texts) } else { (texts, files) };
        let (kept, untried) = (Vec::new(), Vec::new());
        Self {
            kept,
            added,
            suspects,
            untried,
            calls: 0,
            calls_max: CALLS_MAX,
            has_answer: false,
            has_files_again,
        }
    }

    /// The parts that the present call has.
    pub(super) fn trial(&self) -> Vec<T> {
        [&self.kept[..], &self.added[..]].concat()
    }

    /// Takes the result of the present call, and returns whether another one is to follow.
    pub(super) fn advance(&mut self, is_accepted: bool) -> bool {
        self.calls += 1;
        if is_accepted {
            if self.calls == 1 && self.has_files_again {
                self.calls_max = 1 + CALLS_FOR_FILES_AGAIN;
            }
            self.has_answer = true;
            self.kept.append(&mut self.added);
        } else if self.added.is_empty() {
            // The cause is none of the parts.
            return false;
        } else {
            self.suspects.append(&mut self.untried);
            self.untried = take(&mut self.suspects);
            self.suspects = take(&mut self.added);
        }
        if !self.has_answer {
            return true;
        }
        let calls_left = self.calls_max - self.calls;
        // The last call is for the untried parts, which are more than the suspects, and probably harmless.
        if self.suspects.len() > 1 && (calls_left > 1 || self.untried.is_empty()) {
            let older = self.suspects.split_off(self.suspects.len() / 2);
            self.added = std::mem::replace(&mut self.suspects, older);
        } else {
            self.suspects.clear();
            self.added = take(&mut self.untried);
        }
        calls_left > 0 && !self.added.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// The parts of the last accepted trial, and the number of calls.
    fn run(
        (texts, files): (Range<u32>, Range<u32>),
        is_again: bool,
        accepts: impl Fn(&[u32]) -> bool,
    ) -> (Option<Vec<u32>>, usize) {
        let (mut search, mut best) = (Search::new(texts.collect(), files.collect(), is_again), None);
        loop {
            let trial = search.trial();
            let is_accepted = accepts(&trial);
            if is_accepted {
                best = Some(trial);
            }
            if !search.advance(is_accepted) {
                assert!(search.calls <= CALLS_MAX);
                return (best, search.calls);
            }
        }
    }

    #[test]
    fn only_the_refused_part_is_lost_wherever_it_is() {
        for (texts, all) in [(1, 1), (1, 2), (0, 5), (64, 64), (64, 72), (7, 30)] {
            for refused in 0..all {
                let (best, _) = run((0..texts, texts..all), false, |trial| !trial.contains(&refused));
                let others: Vec<u32> = (0..all).filter(|part| *part != refused).collect();
                assert_eq!(best, Some(others), "{refused} of {texts} texts and {all} parts");
            }
        }
    }

    #[test]
    fn a_long_history_loses_little_more_than_the_refused_part() {
        for refused in [0, 333, 999] {
            let (best, _) = run((0..1_000, 0..0), false, |trial| !trial.contains(&refused));
            assert!(best.is_some_and(|best| best.len() >= 990), "{refused}");
        }
    }

    #[test]
    fn a_limit_on_files_keeps_the_newest_and_leaves_room_the_next_time() {
        let at_most_20 = |trial: &[u32]| trial.iter().filter(|part| **part >= 3).count() <= 20;
        assert_eq!(run((0..3, 3..33), false, at_most_20).0, Some((0..23).collect()));
        assert_eq!(run((0..3, 3..24), true, at_most_20), (Some((0..18).collect()), 3));
    }

    #[test]
    fn a_cause_outside_the_parts_is_found_in_two_calls() {
        assert_eq!(run((0..50, 50..60), false, |_| false), (None, 2));
        assert_eq!(run((0..50, 0..0), false, |_| false), (None, 1));
    }
}
