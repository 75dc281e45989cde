//! Durations in buckets, with integers only, so that every replica computes the same.

use alloc::vec::Vec;
use core::ops::AddAssign;

/// Each power of two has `1 << PRECISION` buckets.
const PRECISION: u32 = 7;

/// Durations in microseconds, each kept to within 0.4 %.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Histogram {
    /// The exact sum of the durations.
    pub sum: u64,
    /// The exact longest duration.
    pub max: u64,
    /// The number and the count of each bucket that is not empty, in order.
    buckets: Vec<(u16, u64)>,
}

impl Histogram {
    /// Rebuilds a histogram from its [`Histogram::buckets`]; `None` if no histogram has these.
    #[must_use]
    pub fn from_buckets(sum: u64, max: u64, buckets: Vec<(u16, u64)>) -> Option<Self> {
        let is_valid = buckets.is_sorted_by(|before, after| before.0 < after.0)
            && buckets.iter().all(|&(number, count)| count > 0 && number <= bucket(u64::MAX));
        is_valid.then_some(Self { sum, max, buckets })
    }

    /// The stored form: the number and the count of each bucket that is not empty, in order.
    #[must_use]
    pub fn buckets(&self) -> &[(u16, u64)] {
        &self.buckets
    }

    /// Records a duration.
    pub fn record(&mut self, micros: u64) {
        self.record_n(micros, 1);
    }

    /// Records a duration `count` times.
    pub fn record_n(&mut self, micros: u64, count: u64) {
        if count == 0 {
            return;
        }
        self.sum = self.sum.saturating_add(micros.saturating_mul(count));
        self.max = self.max.max(micros);
        let number = bucket(micros);
        match self.buckets.binary_search_by_key(&number, |&(number, _)| number) {
            Ok(index) => self.buckets[index].1 = self.buckets[index].1.saturating_add(count),
            Err(index) => self.buckets.insert(index, (number, count)),
        }
    }

    /// Number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.within(u64::MAX)
    }

    /// Whether it has no durations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    /// A percentile from 0 to 100, by nearest rank and never above [`Histogram::max`]; `None` without durations.
    #[must_use]
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "clamped to 0..=100")]
    pub fn percentile(&self, percentile: f64) -> Option<u64> {
        // In integers, because 99.9 % of 1,000 is a little more than 999 in floating point.
        let millionths = (percentile.clamp(0.0, 100.0) * 1e4 + 0.5) as u128;
        let count = u128::from(self.count());
        let rank = (count * millionths).div_ceil(1_000_000).max(1);
        if rank == count {
            return Some(self.max);
        }
        let mut seen = 0;
        self.iter().find_map(|(micros, count)| {
            seen += u128::from(count);
            (seen >= rank).then_some(micros)
        })
    }

    /// Number of durations of at most `micros`, including longer ones that share its bucket.
    #[must_use]
    pub fn within(&self, micros: u64) -> u64 {
        let last = bucket(micros);
        let buckets = self.buckets.iter().take_while(|&&(number, _)| number <= last);
        buckets.fold(0, |sum, &(_, count)| sum.saturating_add(count))
    }

    /// A duration that stands for each bucket, and its count, shortest first.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.buckets.iter().map(|&(number, count)| (middle(number).min(self.max), count))
    }
}

impl AddAssign<&Self> for Histogram {
    fn add_assign(&mut self, more: &Self) {
        self.sum = self.sum.saturating_add(more.sum);
        self.max = self.max.max(more.max);
        let (known, mut index) = (self.buckets.len(), 0);
        for &(number, count) in &more.buckets {
            while index < known && self.buckets[index].0 < number {
                index += 1;
            }
            if index < known && self.buckets[index].0 == number {
                self.buckets[index].1 = self.buckets[index].1.saturating_add(count);
            } else {
                self.buckets.push((number, count));
            }
        }
        if self.buckets.len() > known {
            // The stable sort merges two sorted runs in linear time.
            self.buckets.sort_by_key(|&(number, _)| number);
        }
    }
}

/// The number of the bucket of a duration. It is stored, so it must never change.
fn bucket(micros: u64) -> u16 {
    let shift = micros.checked_ilog2().unwrap_or(0).saturating_sub(PRECISION);
    u16::try_from((u64::from(shift) << PRECISION) + (micros >> shift)).unwrap_or(u16::MAX)
}

/// The duration in the middle of a bucket.
fn middle(number: u16) -> u64 {
    let shift = (u64::from(number) >> PRECISION).saturating_sub(1);
    let first = (u64::from(number) - (shift << PRECISION)) << shift;
    first + ((1 << shift) >> 1)
}

#[cfg(test)]
mod tests {
    use proptest::{
        prelude::*,
        test_runner::{Config, RngSeed},
    };

    use super::*;

    fn histogram(durations: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        for &micros in durations {
            histogram.record(micros);
        }
        histogram
    }

    fn durations() -> impl Strategy<Value = Vec<u64>> {
        prop::collection::vec((any::<u64>(), 0..64u32).prop_map(|(bits, shift)| bits >> shift), 1..300)
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn percentiles_are_within_four_thousandths_of_the_exact_ones(mut all in durations(), percent in 0..=100u8) {
            let histogram = histogram(&all);
            all.sort_unstable();
            let exact = all[(all.len() * usize::from(percent)).div_ceil(100).max(1) - 1];
            let found = histogram.percentile(percent.into()).unwrap();
            prop_assert!(found.abs_diff(exact) <= exact / 250 && found <= histogram.max, "{found} for {exact}");
            let at_most = |limit: u64| all.partition_point(|&micros| micros <= limit) as u64;
            let possible = at_most(exact)..=at_most(exact.saturating_add(exact / 128));
            prop_assert!(possible.contains(&histogram.within(exact)));
        }

        #[test]
        fn a_sum_of_histograms_is_the_histogram_of_all_durations(first in durations(), second in durations()) {
            let mut sum = histogram(&first);
            sum += &histogram(&second);
            prop_assert_eq!(&sum, &histogram(&[first, second].concat()));
            prop_assert_eq!(Histogram::from_buckets(sum.sum, sum.max, sum.buckets().to_vec()), Some(sum));
        }
    }

    #[test]
    fn the_numbers_of_buckets_never_change() {
        let numbers = [0, 127, 255, 256, 257, 258, 1_000_000, u64::MAX].map(bucket);
        assert_eq!(numbers, [0, 127, 255, 256, 256, 257, 1_780, 7_423]);
        assert!((0..=7_423).all(|number| bucket(middle(number)) == number));
    }

    #[test]
    fn ranks_are_exact_and_an_empty_histogram_has_none() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(50.0), None);
        histogram.record_n(100, 999);
        histogram.record(1_000_001);
        assert_eq!([99.9, 100.0].map(|rank| histogram.percentile(rank)), [Some(100), Some(1_000_001)]);
        assert_eq!((histogram.count(), histogram.sum), (1_000, 1_099_901));
    }
}
