//! The report of `loadtest bench`: selects benchmarks by name, and compares their samples with their targets.

use std::io::Write;

/// The target of a benchmark.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// No target: a figure that explains another one.
    Reference,
}

/// A benchmark, as it appears in a line of the report.
#[derive(Clone, Copy)]
pub(crate) struct Bench<'a> {
    name: &'a str,
    unit: &'static str,
    target: Target,
}

impl<'a> Bench<'a> {
    pub(crate) fn new(name: &'a str, unit: &'static str, target: Target) -> Self {
        Self { name, unit, target }
    }
}

/// Prints a line for each benchmark as soon as it ends, and a summary.
pub(crate) struct Report<W> {
    out: W,
    only: String,
    /// Names that do not contain `only`.
    others: Vec<String>,
    measured: usize,
    missed: usize,
    not_run: usize,
}

impl<W: Write> Report<W> {
    /// Starts a report of the benchmarks whose name contains `only`.
    pub(crate) fn new(out: W, only: &str) -> Self {
        let mut report =
            Self { out, only: only.into(), others: Vec::new(), measured: 0, missed: 0, not_run: 0 };
        report.print(&format!("{:<52} {:>12} {:>12} {:>22}", "benchmark", "target", "median", "min..max"));
        report
    }

    /// Whether to take a measurement that yields these benchmarks. One matching name selects them all.
    pub(crate) fn selects(&mut self, benches: &[Bench<'_>]) -> bool {
        let is_selected = benches.iter().any(|bench| bench.name.contains(&self.only));
        if !is_selected {
            self.others.extend(benches.iter().map(|bench| bench.name.to_owned()));
        }
        is_selected
    }

    /// Compares the median of the samples with the target.
    pub(crate) fn add(&mut self, bench: Bench<'_>, samples: impl IntoIterator<Item = f64>) {
        let mut samples: Vec<f64> = samples.into_iter().collect();
        samples.sort_by(f64::total_cmp);
        let (min, max) = (samples[0], samples[samples.len() - 1]);
        let median = f64::midpoint(samples[(samples.len() - 1) / 2], samples[samples.len() / 2]);
        let number =
            |value: f64| if value >= 1_000.0 { format!("{value:.0}") } else { format!("{value:.3}") };
        let (target, met) = match bench.target {
            Target::AtLeast(target) => (format!(">= {}", number(target)), Some(median >= target)),
            Target::AtMost(target) => (format!("<= {}", number(target)), Some(median <= target)),
            Target::Reference => ("-".to_owned(), None),
        };
        self.measured += 1;
        self.missed += usize::from(met == Some(false));
        self.print(&format!(
            "{:<52} {target:>12} {:>12} {:>22}  {}{}",
            bench.name,
            number(median),
            format!("{}..{}", number(min), number(max)),
            bench.unit,
            met.map_or("", |met| if met { " met" } else { " MISSED" }),
        ));
    }

    /// Reports that this machine lacks something that a benchmark needs.
    pub(crate) fn skip(&mut self, bench: Bench<'_>, reason: &str) {
        self.not_run += 1;
        self.print(&format!("{:<52} NOT RUN: {reason}", bench.name));
    }

    /// Prints the summary. Returns whether no target was missed.
    ///
    /// # Errors
    ///
    /// Nothing was measured.
    pub(crate) fn finish(mut self) -> anyhow::Result<bool> {
        let Self { measured, missed, not_run, .. } = self;
        anyhow::ensure!(
            measured + not_run > 0,
            "--only: no benchmark has {:?} in its name; use part of one of these:\n  {}",
            self.only,
            self.others.join("\n  ")
        );
        anyhow::ensure!(measured > 0, "none of the selected benchmarks can run on this machine");
        self.print(&format!("{measured} measured, {missed} missed, {not_run} not run"));
        Ok(missed == 0)
    }

    fn print(&mut self, text: &str) {
        // A closed pipe ends the output, not the run.
        let _ = writeln!(self.out, "{text}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_decides_whether_a_target_is_met() {
        for (target, samples, met) in [
            (Target::AtLeast(2.0), &[9.0, 0.0, 2.0][..], true),
            (Target::AtLeast(2.1), &[9.0, 0.0, 2.0], false),
            (Target::AtMost(2.0), &[9.0, 0.0, 2.0], true),
            (Target::AtMost(1.9), &[9.0, 0.0, 2.0], false),
            // The median of an even number of samples favors neither kind of target.
            (Target::AtLeast(2.5), &[1.0, 3.0], false),
            (Target::AtMost(1.5), &[1.0, 3.0], false),
            (Target::Reference, &[0.0], true),
        ] {
            let mut report = Report::new(std::io::sink(), "");
            report.add(Bench::new("rate", "calls/s", target), samples.iter().copied());
            assert_eq!(report.finish().unwrap(), met, "{samples:?}");
        }
    }

    #[test]
    fn later_results_do_not_hide_a_missed_target() {
        let mut out = Vec::new();
        let mut report = Report::new(&mut out, "");
        let bench = |name| Bench::new(name, "ms", Target::AtMost(1.0));
        report.add(bench("write"), [2.0]);
        report.skip(bench("search"), "no Redis");
        report.add(bench("read"), [0.5]);
        assert!(!report.finish().unwrap());

        let out = String::from_utf8(out).unwrap();
        let squeezed = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            out.lines().skip(1).map(squeezed).collect::<Vec<_>>(),
            [
                "write <= 1.000 2.000 2.000..2.000 ms MISSED",
                "search NOT RUN: no Redis",
                "read <= 1.000 0.500 0.500..0.500 ms met",
                "2 measured, 1 missed, 1 not run"
            ]
        );
    }

    #[test]
    fn any_name_selects_a_shared_measurement() {
        let benches = ["memory", "restart"].map(|name| Bench::new(name, "", Target::Reference));
        for (only, is_selected) in [("", true), ("mem", true), ("start", true), ("Restart", false)] {
            assert_eq!(Report::new(std::io::sink(), only).selects(&benches), is_selected, "{only}");
        }
    }

    #[test]
    fn report_without_a_measurement_is_an_error() {
        let mut report = Report::new(std::io::sink(), "");
        report.skip(Bench::new("search", "ms", Target::Reference), "no Redis");
        let error = report.finish().unwrap_err().to_string();
        assert_eq!(error, "none of the selected benchmarks can run on this machine");
    }
}
