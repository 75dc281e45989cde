//! Ratios of measurements that were taken in alternation.
//!
//! The speed of a shared machine drifts, so each measurement is compared with its counterpart from the same round.

use std::fmt;

/// The ratio of two series of measurements. Displays three decimals unless the format asks for another precision.
#[derive(Clone, Copy)]
pub(crate) struct Ratio {
    /// Geometric mean over the rounds. An arithmetic one would let noise count as a gain.
    pub(crate) mean: f64,
    /// Its standard error, if the rounds are independent. A single round has none.
    error: Option<f64>,
    /// The lowest and the highest ratio of a round. They show whether an outlier has moved the mean.
    pub(crate) range: (f64, f64),
}

impl Ratio {
    /// Divides positive measurements, round by round.
    #[expect(clippy::cast_precision_loss, reason = "a number of rounds")]
    pub(crate) fn new(numerators: &[f64], denominators: &[f64]) -> Self {
        let ratios: Vec<f64> =
            numerators.iter().zip(denominators).map(|(above, below)| above / below).collect();
        let mean = geometric_mean(&ratios);
        let error = (ratios.len() > 1).then(|| {
            let count = ratios.len() as f64;
            let squares: f64 = ratios.iter().map(|ratio| (ratio / mean).ln().powi(2)).sum();
            mean * (squares / (count - 1.0) / count).sqrt()
        });
        let extreme = |pick: fn(f64, f64) -> f64| ratios.iter().copied().fold(f64::NAN, pick);
        Self { mean, error, range: (extreme(f64::min), extreme(f64::max)) }
    }

    /// Our speed relative to theirs, from the durations of the same work.
    pub(crate) fn speedup(our_seconds: &[f64], their_seconds: &[f64]) -> Self {
        Self::new(their_seconds, our_seconds)
    }

    /// Whether `value` is within two standard errors, so that another run may well fall on its other side.
    pub(crate) fn is_close_to(self, value: f64) -> bool {
        self.error.is_some_and(|error| (self.mean - value).abs() < 2.0 * error)
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = f.precision().unwrap_or(3);
        write!(f, "{:.decimals$}", self.mean)?;
        self.error.map_or(Ok(()), |error| write!(f, " ± {error:.decimals$}"))
    }
}

/// The arithmetic mean, or NaN without values.
#[expect(clippy::cast_precision_loss, reason = "a number of rounds")]
pub(crate) fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    values.sum::<f64>() / count
}

/// The geometric mean of positive values, or NaN without any.
pub(crate) fn geometric_mean(values: &[f64]) -> f64 {
    mean(values.iter().map(|value| value.ln())).exp()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_between_rounds_cancels_out() {
        assert_eq!(Ratio::new(&[1.5, 3.0, 6.0], &[1.0, 2.0, 4.0]).to_string(), "1.500 ± 0.000");
    }

    #[test]
    fn noise_is_no_gain() {
        assert_eq!(Ratio::new(&[2.0, 1.0], &[1.0, 2.0]).to_string(), "1.000 ± 0.693");
    }

    #[test]
    fn half_the_time_is_twice_the_speed() {
        assert_eq!(Ratio::speedup(&[1.0], &[2.0]).to_string(), "2.000");
    }

    #[test]
    fn single_round_has_no_error() {
        assert_eq!(format!("{:.1}", Ratio::new(&[3.0], &[2.0])), "1.5");
    }
}
