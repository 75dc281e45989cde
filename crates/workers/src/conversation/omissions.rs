//! Which parts of its history a handler is not given, because its model may refuse them.
//!
//! A run that succeeds ends its turn, so a turn can only leave out more and more until one does. What that run has
//! lacked is stored with the exchange as suspect. Each later turn first tries to take one suspect back, and halves it
//! if the model refuses again.
//!
//! - **Invariant:** only a single part stays out for good, and only if the same turn has failed with it and succeeded
//!   without it.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Maximum number of omissions that are stored. The oldest give way, and are found again if they still matter.
const OMISSIONS_MAX: usize = 64;

/// What is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// All of an exchange but its words: the messages of a framework with their files, and the form of tool calls.
    Details,
    Exchange,
    /// The summary before an exchange.
    Summary,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Omission {
    kind: Kind,
    /// The exchanges that it concerns.
    numbers: Range<u64>,
    is_proven: bool,
}

/// What one run of a handler lacks, the latest suspects first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Omissions(Vec<Omission>);

impl Omissions {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, kind: Kind, exchange: u64) -> bool {
        self.0.iter().any(|omission| omission.kind == kind && omission.numbers.contains(&exchange))
    }

    /// What each run of a turn lacks for as long as it is refused, if these are the omissions of the turn before it.
    ///
    /// The last run lacks nothing new. Its failure is the turn's own, and retries have the history.
    pub(super) fn runs(mut self, history: Range<u64>) -> Vec<Self> {
        self.0.retain_mut(|Omission { numbers, .. }| {
            *numbers = numbers.start.max(history.start)..numbers.end.min(history.end);
            numbers.start < numbers.end
        });
        self.0.truncate(OMISSIONS_MAX);
        let mut runs = Vec::new();
        if let Some(place) = self.0.iter().position(|omission| !omission.is_proven) {
            let mut rest = self.clone();
            let suspect = rest.0.remove(place);
            let mut narrowed = rest.clone();
            drop(narrowed.0.splice(place..place, suspect.narrowed()));
            runs.extend([rest, narrowed]);
        } else {
            runs.push(self.clone());
        }
        runs.extend(self.reductions(history));
        runs.push(self);
        runs.dedup();
        runs
    }

    /// These with further suspects, the smallest loss first.
    fn reductions(&self, history: Range<u64>) -> Vec<Self> {
        let Range { start, end } = history;
        let kept: Vec<u64> = (start..end).filter(|number| !self.has(Kind::Exchange, *number)).collect();
        let has_summary = start > 1 && start < end && !self.has(Kind::Summary, start);
        let summary = start..start + u64::from(has_summary);
        let with = |exchanges: Range<u64>, summary: Range<u64>| {
            let parts = [(Kind::Exchange, exchanges), (Kind::Summary, summary), (Kind::Details, start..end)];
            let suspects = parts.into_iter().filter(|(_, numbers)| !numbers.is_empty());
            let suspects = suspects.map(|(kind, numbers)| Omission { kind, numbers, is_proven: false });
            Self(suspects.chain(self.0.iter().cloned()).collect())
        };
        let Some(&last) = kept.last() else { return vec![with(0..0, summary)] };
        let (first, middle) = (kept[0], kept[kept.len() / 2]);
        vec![
            with(0..0, 0..0),
            // Before the newer ones, in case the history is merely too long.
            with(first..middle, summary.clone()),
            // The only exchange that the model has not been sent before.
            with(last..last + 1, 0..0),
            with(middle..last + 1, 0..0),
            with(first..last + 1, summary),
        ]
    }
}

impl Omission {
    /// What is left to find out once the model has refused it, the newer half first.
    fn narrowed(self) -> Vec<Self> {
        let Range { start, end } = self.numbers;
        let middle = start.midpoint(end);
        if middle == start {
            return vec![Self { is_proven: true, ..self }];
        }
        vec![Self { numbers: middle..end, ..self }, Self { numbers: start..middle, ..self }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes turns after 20 exchanges, each of which must succeed. Returns what the last one has lacked.
    fn settled(mut stored: Omissions, accepts: impl Fn(&Omissions) -> bool) -> Vec<(Kind, u64)> {
        for end in 21..60 {
            let runs = stored.runs(1..end);
            assert!(runs.len() <= 8);
            assert!(end < 59 || accepts(&runs[0]), "the search goes on: {runs:?}");
            stored = runs.into_iter().find(&accepts).unwrap();
        }
        let parts = [Kind::Details, Kind::Exchange].map(|kind| (1..60).map(move |number| (kind, number)));
        parts.into_iter().flatten().filter(|(kind, number)| stored.has(*kind, *number)).collect()
    }

    #[test]
    fn every_turn_succeeds_and_only_the_refused_parts_stay_out() {
        for number in 1..=20 {
            let lacks_text = |run: &Omissions| run.has(Kind::Exchange, number);
            assert_eq!(settled(Omissions::default(), lacks_text), [(Kind::Exchange, number)]);
            let lacks_file = |run: &Omissions| run.has(Kind::Details, number) || lacks_text(run);
            assert_eq!(settled(Omissions::default(), lacks_file), [(Kind::Details, number)]);
        }
        let lacks_both = |run: &Omissions| run.has(Kind::Exchange, 3) && run.has(Kind::Exchange, 17);
        assert_eq!(settled(Omissions::default(), lacks_both), [(Kind::Exchange, 3), (Kind::Exchange, 17)]);
    }

    #[test]
    fn what_was_left_out_by_chance_comes_back() {
        for run in Omissions::default().runs(1..20) {
            assert_eq!(settled(run, |_| true), []);
        }
    }

    #[test]
    fn a_turn_that_is_always_refused_ends_with_its_history() {
        assert_eq!(Omissions::default().runs(1..1), [Omissions::default()]);
        let runs = Omissions::default().runs(5..9);
        assert!(runs.iter().any(|run| run.has(Kind::Summary, 5)));
        assert!(runs[0].is_empty() && runs[runs.len() - 1].is_empty());
    }
}
