//! The report of the comparison, in Markdown: a row for each system, and a verdict for each target.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    path::Path,
};

use anyhow::Context as _;

use super::{
    Subject,
    turn::{Turn, per_value_byte},
};
use crate::ratio::{Ratio, mean};

/// The turns of each system, round by round.
pub(super) type Rounds = BTreeMap<Subject, Vec<Turn>>;

/// A system that removes less for each session that ends is not in the state that the benchmark is about. The margin
/// allows for a rate that has changed within the retention.
const REMOVED_MIN: f64 = 0.8;

/// A target and whether it was met. Displays as a row of the report.
pub(super) struct Verdict {
    target: String,
    bound: f64,
    ratio: Ratio,
    pub(super) met: bool,
}

fn at_least(what: &str, ratio: Ratio, bound: f64) -> Verdict {
    Verdict { target: format!("{what}: at least"), bound, ratio, met: ratio.mean >= bound }
}

fn at_most(what: &str, ratio: Ratio, bound: f64) -> Verdict {
    Verdict { target: format!("{what}: at most"), bound, ratio, met: ratio.mean <= bound }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, bound, ratio, met } = self;
        let (lowest, highest) = ratio.range;
        let outcome = if *met { "met" } else { "**missed**" };
        let caveat = if ratio.is_close_to(*bound) { ", within the noise" } else { "" };
        write!(f, "| {target} {bound} | {ratio:.2} | {lowest:.2} to {highest:.2} | {outcome}{caveat} |")
    }
}

/// The verdicts on all targets whose systems were measured.
pub(super) fn verdicts(rounds: &Rounds) -> Vec<Verdict> {
    use Subject::{NoRemoval, OneNode, Restate, ThreeNodes};
    let figures = |subject: Subject, of: fn(&Turn) -> f64| {
        rounds.get(&subject).map(|turns| turns.iter().map(of).collect::<Vec<_>>())
    };
    let ratio =
        |above, below, of: fn(&Turn) -> f64| Some(Ratio::new(&figures(above, of)?, &figures(below, of)?));
    let alone = |subject, of: fn(&Turn) -> f64| {
        figures(subject, of).map(|figures| Ratio::new(&figures, &vec![1.0; figures.len()]))
    };
    let mut verdicts = Vec::new();
    for (what, above, below, bound) in [
        ("steps per second, one node vs. Restate", OneNode, Restate, 10.0),
        ("steps per second, three nodes vs. one Restate node", ThreeNodes, Restate, 5.0),
        ("steps per second, with removal vs. without", OneNode, NoRemoval, 0.95),
    ] {
        verdicts.extend(
            ratio(above, below, |turn| turn.steps_per_second).map(|ratio| at_least(what, ratio, bound)),
        );
    }
    let what = "the server's processor time per step, with removal vs. without";
    verdicts
        .extend(ratio(OneNode, NoRemoval, |turn| turn.server_micros).map(|ratio| at_most(what, ratio, 1.05)));
    for (subject, nodes) in [(OneNode, "one node"), (ThreeNodes, "each of three nodes")] {
        let what = format!("bytes written for each byte of a session, {nodes}");
        let written = alone(subject, |turn| per_value_byte(turn.disk_bytes()));
        verdicts.extend(written.map(|ratio| at_most(&what, ratio, 3.0)));
    }
    for subject in [OneNode, ThreeNodes, Restate] {
        let what = format!("sessions removed for each that ends, {}", subject.name());
        verdicts.extend(alone(subject, |turn| turn.removed).map(|ratio| at_least(&what, ratio, REMOVED_MIN)));
    }
    verdicts
}

pub(super) const HEADER: &str = "\
    | system | steps/s | session: p50, p99 | CPU per step: servers, load | written per step and node \
    | per byte of a session; by `/proc/PID/io` | data of a node | sessions kept | CPU idle, stolen |\n\
    |---|---|---|---|---|---|---|---|---|";

/// The means of a system's turns.
pub(super) fn row(subject: Subject, turns: &[Turn]) -> String {
    let of = |figure: fn(&Turn) -> f64| mean(turns.iter().map(figure));
    format!(
        "| {} | {:.0} | {:.0}, {:.0} ms | {:.0}, {:.0} µs | {:.0} B | {:.2}; {:.2} | {:.0} MB | {:.0} \
         | {:.0} %, {:.0} % |",
        subject.name(),
        of(|turn| turn.steps_per_second),
        of(|turn| turn.p50_ms),
        of(|turn| turn.p99_ms),
        of(|turn| turn.server_micros),
        of(|turn| turn.load_micros),
        of(Turn::disk_bytes),
        per_value_byte(of(Turn::disk_bytes)),
        per_value_byte(of(|turn| turn.process_bytes)),
        of(|turn| turn.data_bytes) / 1e6,
        of(|turn| turn.kept),
        of(|turn| turn.unused.idle),
        of(|turn| turn.unused.stolen)
    )
}

/// A sentence on where the bytes written come from.
pub(crate) fn disk_counter<'a>(mut turns: impl Iterator<Item = &'a Turn>) -> &'static str {
    if turns.all(|turn| turn.device_bytes.is_some()) {
        "Bytes written are the device's count, with the file system's journal."
    } else {
        "Bytes written are `write_bytes` less `cancelled_write_bytes` of `/proc/PID/io`: the device has no counter."
    }
}

/// Both tables.
pub(super) fn tables(rounds: &Rounds, verdicts: &[Verdict]) -> String {
    let mut text = format!("{}\n\n{HEADER}\n", disk_counter(rounds.values().flatten()));
    for (subject, turns) in rounds {
        let _ = writeln!(text, "{}", row(*subject, turns));
    }
    text.push_str("\n| target | result ± standard error | single rounds | |\n|---|---|---|---|\n");
    for verdict in verdicts {
        let _ = writeln!(text, "{verdict}");
    }
    text
}

/// Replaces the text between the markers in a file.
pub(super) fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    const MARKERS: (&str, &str) = ("<!-- peers -->\n", "<!-- /peers -->");
    let before = std::fs::read_to_string(path)?;
    let missing = || format!("{} must have the lines {} and {}", path.display(), MARKERS.0.trim(), MARKERS.1);
    let (head, rest) = before.split_once(MARKERS.0).with_context(missing)?;
    let (_, tail) = rest.split_once(MARKERS.1).with_context(missing)?;
    std::fs::write(path, format!("{head}{}{text}{}{tail}", MARKERS.0, MARKERS.1))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measured_systems_get_verdicts() {
        let turn = |steps_per_second, removed| {
            vec![Turn { steps_per_second, removed, device_bytes: Some(9_000.0), ..Turn::default() }]
        };
        let rounds =
            Rounds::from([(Subject::OneNode, turn(1_100.0, 1.0)), (Subject::Restate, turn(100.0, 0.5))]);
        assert_eq!(
            verdicts(&rounds).iter().map(ToString::to_string).collect::<Vec<_>>(),
            [
                "| steps per second, one node vs. Restate: at least 10 | 11.00 | 11.00 to 11.00 | met |",
                "| bytes written for each byte of a session, one node: at most 3 | 3.95 | 3.95 to 3.95 | **missed** |",
                "| sessions removed for each that ends, Orchestra, one node: at least 0.8 | 1.00 | 1.00 to 1.00 \
                 | met |",
                "| sessions removed for each that ends, Restate, one node: at least 0.8 | 0.50 | 0.50 to 0.50 \
                 | **missed** |",
            ]
        );
    }

    #[test]
    fn comparison_evaluates_targets_and_replaces_the_old_report() {
        let ratio = Ratio::new(&[20.0, 33.0, 9.0], &[2.0, 3.0, 1.0]);
        let equal = Ratio::new(&[2.0], &[2.0]);
        for (verdict, ending) in [
            (at_least("steps", ratio, 8.8), "| steps: at least 8.8 | 9.97 ± 0.58 | 9.00 to 11.00 | met |"),
            (at_least("steps", ratio, 8.9), "| met, within the noise |"),
            (at_least("steps", ratio, 10.0), "| **missed**, within the noise |"),
            (at_least("steps", ratio, 11.2), "| **missed** |"),
            (at_least("steps", equal, 1.0), "| met |"),
            (at_most("p99", equal, 1.0), "| p99: at most 1 | 1.00 | 1.00 to 1.00 | met |"),
            (at_most("p99", equal, 0.99), "| **missed** |"),
        ] {
            assert!(verdict.to_string().ends_with(ending), "{verdict}");
        }
        let temp = tempfile::tempdir().unwrap();
        let page = temp.path().join("page.md");
        std::fs::write(&page, "before\n<!-- peers -->\nold\n<!-- /peers -->\nafter\n").unwrap();
        replace(&page, "new\n").unwrap();
        let now = std::fs::read_to_string(&page).unwrap();
        assert_eq!(now, "before\n<!-- peers -->\nnew\n<!-- /peers -->\nafter\n");
        std::fs::write(&page, "nothing").unwrap();
        let refused = replace(&page, "new\n").unwrap_err();
        assert!(refused.to_string().contains("<!-- peers -->"), "{refused}");
    }
}
