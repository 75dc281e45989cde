//! The counts of one series in one period.

use hdrhistogram::Histogram;
use machine::Usage;
use proto::sla as message;

use crate::{
    Series,
    indicator::Kind,
    packed::{self, DIGITS},
};

/// The upper edge of the first bucket in reports, in microseconds.
const FIRST_BUCKET: u64 = 1_000;

/// Counts, and durations in microseconds.
#[derive(Debug, Clone)]
pub struct Cell {
    /// Number of successes.
    pub good: u64,
    /// Number of failures.
    pub bad: u64,
    /// The sum of the durations of successes, in microseconds.
    pub sum: u64,
    /// What models have used.
    pub usage: Usage,
    durations: Option<Histogram<u64>>,
}

impl Cell {
    /// Creates an empty cell.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        let durations = match kind {
            Kind::Durations => Histogram::new(DIGITS).ok(),
            Kind::Ratio => None,
        };
        Self { good: 0, bad: 0, sum: 0, usage: Usage::default(), durations }
    }

    /// Records a success and its duration.
    pub fn record(&mut self, micros: u64) {
        self.good += 1;
        self.sum = self.sum.saturating_add(micros);
        if let Some(durations) = &mut self.durations {
            // Cannot fail: the histogram resizes itself.
            let _ = durations.record(micros.max(1));
        }
    }

    /// Number of successes and failures.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.good + self.bad
    }

    /// Adds the counts of another cell.
    pub fn add(&mut self, other: &Self) {
        self.good += other.good;
        self.bad += other.bad;
        self.sum = self.sum.saturating_add(other.sum);
        self.usage += other.usage;
        if let (Some(ours), Some(theirs)) = (&mut self.durations, &other.durations) {
            // Cannot fail: the histogram resizes itself.
            let _ = ours.add(theirs);
        }
    }

    /// A percentile of the durations, in microseconds; `None` if there are none.
    #[must_use]
    pub fn percentile(&self, percentile: f64) -> Option<u64> {
        let durations = self.durations.as_ref().filter(|durations| !durations.is_empty())?;
        Some(durations.value_at_quantile(percentile / 100.0))
    }

    /// The longest duration, in microseconds; `None` if there are none.
    #[must_use]
    pub fn max(&self) -> Option<u64> {
        self.durations.as_ref().filter(|durations| !durations.is_empty()).map(Histogram::max)
    }

    /// The exact mean duration, in microseconds; `None` if there are none.
    #[must_use]
    #[allow(clippy::cast_precision_loss, reason = "a mean of durations")]
    pub fn mean(&self) -> Option<f64> {
        (self.good > 0).then(|| self.sum as f64 / self.good as f64)
    }

    /// Number of successes that took at most this long.
    #[must_use]
    pub fn within(&self, micros: u64) -> u64 {
        self.durations.as_ref().map_or(self.good, |durations| durations.count_between(0, micros))
    }

    /// Durations by bucket: the upper edge in microseconds, and the count.
    ///
    /// Each edge is twice the one before. Buckets before the first and after the last nonempty one are left out.
    #[must_use]
    pub fn buckets(&self) -> Vec<(u64, u64)> {
        let Some(durations) = &self.durations else { return Vec::new() };
        let edges = std::iter::successors(Some(FIRST_BUCKET), |edge| edge.checked_mul(2));
        let mut buckets = Vec::new();
        let mut from = 0;
        for edge in edges {
            if from > durations.max() || durations.is_empty() {
                break;
            }
            let count = durations.count_between(from, edge);
            if count > 0 || !buckets.is_empty() {
                buckets.push((edge, count));
            }
            from = edge + 1;
        }
        buckets
    }

    pub(crate) fn encode(&self, series: &Series) -> message::Series {
        message::Series {
            indicator: series.indicator.name().to_owned(),
            tenant: series.tenant.clone(),
            workflow: series.workflow.clone(),
            role: series.role.clone(),
            provider: series.provider.clone(),
            node: series.node.clone(),
            good: self.good,
            bad: self.bad,
            sum: self.sum,
            tokens_in: self.usage.tokens_in,
            tokens_out: self.usage.tokens_out,
            cost_microusd: self.usage.cost_microusd,
            durations: self.durations.as_ref().map(packed::pack).unwrap_or_default().into(),
        }
    }

    /// Adds packed counts. If this version does not know their encoding, it returns `None` and adds nothing.
    #[must_use]
    pub(crate) fn add_packed(&mut self, other: &message::Series) -> Option<()> {
        if let Some(ours) = &mut self.durations {
            for (micros, count) in packed::unpack(other.durations.clone())? {
                // Cannot fail: the histogram resizes itself.
                let _ = ours.record_n(micros, count);
            }
        }
        self.good += other.good;
        self.bad += other.bad;
        self.sum = self.sum.saturating_add(other.sum);
        let message::Series { tokens_in, tokens_out, cost_microusd, .. } = *other;
        self.usage += Usage { tokens_in, tokens_out, cost_microusd };
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_contain_every_recorded_duration() {
        let mut cell = Cell::new(Kind::Durations);
        assert!(cell.buckets().is_empty());
        for micros in [3_000, 3_500, 15_000] {
            cell.record(micros);
        }
        assert_eq!(cell.buckets(), [(4_000, 2), (8_000, 0), (16_000, 1)]);
        cell.record(100);
        assert_eq!(cell.buckets().first(), Some(&(1_000, 1)));
        assert_eq!(cell.buckets().iter().map(|(_, count)| count).sum::<u64>(), cell.count());
    }
}
