//! Compares the samples of a benchmark with its target.

use crate::line;

/// The target of a benchmark.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// No target: the figure of another system, for comparison.
    Reference,
}

/// A benchmark, as it appears in a line of the report.
pub(crate) struct Bench<'a> {
    pub(crate) name: &'a str,
    pub(crate) unit: &'static str,
    pub(crate) target: Target,
}

impl Bench<'_> {
    /// Prints the result. Returns whether the target is met.
    pub(crate) fn report(&self, mut samples: Vec<f64>) -> bool {
        samples.sort_by(f64::total_cmp);
        let (min, max) = (samples[0], samples[samples.len() - 1]);
        let median = samples[samples.len() / 2];
        let number =
            |value: f64| if value >= 1_000.0 { format!("{value:.0}") } else { format!("{value:.3}") };
        let (target, met) = match self.target {
            Target::AtLeast(target) => (format!(">= {}", number(target)), Some(median >= target)),
            Target::AtMost(target) => (format!("<= {}", number(target)), Some(median <= target)),
            Target::Reference => ("-".to_owned(), None),
        };
        line(format!(
            "{:<52} {target:>12} {:>12} {:>22}  {} {}",
            self.name,
            number(median),
            format!("{}..{}", number(min), number(max)),
            self.unit,
            match met {
                Some(true) => "met",
                Some(false) => "MISSED",
                None => "",
            }
        ));
        met != Some(false)
    }
}
