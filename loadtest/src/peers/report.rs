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
    work::Workload,
};
use crate::ratio::{Ratio, mean};

/// The turns of each system with each workload, round by round.
pub(super) type Rounds = BTreeMap<(Workload, Subject), Vec<Turn>>;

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

type Figure = fn(&Turn) -> f64;

/// The verdicts on all targets whose systems were measured.
pub(super) fn verdicts(rounds: &Rounds) -> Vec<Verdict> {
    use Subject::{NoRemoval, OneNode, Previous, Restate, RestateThreeNodes, ThreeNodes};
    use Workload::{Agent, Paced, Streamed};
    let figures = |workload: Workload, subject: Subject, figure: Figure| {
        rounds.get(&(workload, subject)).map(|turns| turns.iter().map(figure).collect::<Vec<f64>>())
    };
    let ratio = |workload: Workload, above: Subject, below: Subject, figure: Figure| {
        Some(Ratio::new(&figures(workload, above, figure)?, &figures(workload, below, figure)?))
    };
    let alone = |subject: Subject, figure: Figure| {
        figures(Agent, subject, figure).map(|figures| Ratio::new(&figures, &vec![1.0; figures.len()]))
    };
    let rate: Figure = |turn| turn.steps_per_second;
    let rate_per_core: Figure = |turn| 1e6 / (turn.server_micros + turn.application_micros);
    let mut verdicts = Vec::new();
    for (workload, what, above, below, figure, bound) in [
        (Agent, "steps per second vs. Restate, one node each", OneNode, Restate, rate, 3.0),
        (Agent, "steps per second vs. Restate, three nodes each", ThreeNodes, RestateThreeNodes, rate, 3.5),
        (Streamed, "steps per second vs. Restate", OneNode, Restate, rate, 2.0),
        (Paced, "steps per core of server and application vs. Restate", OneNode, Restate, rate_per_core, 2.0),
        (Agent, "steps per second, with removal vs. without", OneNode, NoRemoval, rate, 0.95),
    ] {
        let what = format!("{}: {what}", workload.name());
        verdicts.extend(ratio(workload, above, below, figure).map(|ratio| at_least(&what, ratio, bound)));
    }
    for (workload, what, below, bound) in [
        (Streamed, "the previous release", Previous, 0.5),
        (Paced, "the previous release", Previous, 0.5),
        (Agent, "no removal", NoRemoval, 1.05),
    ] {
        let what = format!("{}: the server's processor time vs. {what}", workload.name());
        let time = ratio(workload, OneNode, below, |turn| turn.server_micros);
        verdicts.extend(time.map(|ratio| at_most(&what, ratio, bound)));
    }
    for (subject, nodes) in [(OneNode, "one node"), (ThreeNodes, "each of three nodes")] {
        let what = format!("agent: bytes written for each byte of a session, {nodes}");
        let written = alone(subject, |turn| per_value_byte(Agent, turn.disk_bytes()));
        verdicts.extend(written.map(|ratio| at_most(&what, ratio, 2.6)));
    }
    for subject in [OneNode, ThreeNodes, Restate, RestateThreeNodes] {
        let what = format!("agent: sessions removed for each that ends, {}", subject.name());
        verdicts.extend(alone(subject, |turn| turn.removed).map(|ratio| at_least(&what, ratio, REMOVED_MIN)));
    }
    verdicts
}

pub(super) const HEADER: &str = "\
    | work | system | steps/s | session: p50, p99 | CPU per step: servers, application, vendor \
    | written per step and node | per byte of a session; by `/proc/PID/io` | data of a node | sessions kept \
    | CPU idle, stolen |\n\
    |---|---|---|---|---|---|---|---|---|---|";

/// The means of a system's turns.
pub(super) fn row(workload: Workload, subject: Subject, turns: &[Turn]) -> String {
    let average = |figure: Figure| mean(turns.iter().map(figure));
    format!(
        "| {} | {} | {:.0} | {:.0}, {:.0} ms | {:.0}, {:.0}, {:.0} µs | {:.0} B | {:.2}; {:.2} | {:.0} MB | {:.0} \
         | {:.0} %, {:.0} % |",
        workload.name(),
        subject.name(),
        average(|turn| turn.steps_per_second),
        average(|turn| turn.p50_ms),
        average(|turn| turn.p99_ms),
        average(|turn| turn.server_micros),
        average(|turn| turn.application_micros),
        average(|turn| turn.vendor_micros),
        average(Turn::disk_bytes),
        per_value_byte(workload, average(Turn::disk_bytes)),
        per_value_byte(workload, average(|turn| turn.process_bytes)),
        average(|turn| turn.data_bytes) / 1e6,
        average(|turn| turn.kept),
        average(|turn| turn.unused.idle),
        average(|turn| turn.unused.stolen)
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
    for ((workload, subject), turns) in rounds {
        let _ = writeln!(text, "{}", row(*workload, *subject, turns));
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

    fn rows(turns: impl IntoIterator<Item = (Workload, Subject, Turn)>) -> Vec<String> {
        let rounds = turns.into_iter().map(|(workload, subject, turn)| ((workload, subject), vec![turn]));
        verdicts(&rounds.collect()).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_measured_systems_get_verdicts() {
        let turn = |steps_per_second: f64, removed: f64| Turn {
            steps_per_second,
            removed,
            device_bytes: Some(9_200.0),
            ..Turn::default()
        };
        assert_eq!(
            rows([
                (Workload::Agent, Subject::OneNode, turn(310.0, 1.0)),
                (Workload::Agent, Subject::Restate, turn(100.0, 0.5)),
            ]),
            [
                "| agent: steps per second vs. Restate, one node each: at least 3 | 3.10 | 3.10 to 3.10 | met |",
                "| agent: bytes written for each byte of a session, one node: at most 2.6 | 4.00 | 4.00 to 4.00 \
                 | **missed** |",
                "| agent: sessions removed for each that ends, Orchestra, one node: at least 0.8 | 1.00 \
                 | 1.00 to 1.00 | met |",
                "| agent: sessions removed for each that ends, Restate, one node: at least 0.8 | 0.50 \
                 | 0.50 to 0.50 | **missed** |",
            ]
        );
    }

    #[test]
    fn paced_turns_are_compared_by_processor_time_with_the_handlers_and_without_the_vendors() {
        let turn = |server_micros: f64, application_micros: f64| Turn {
            server_micros,
            application_micros,
            vendor_micros: 900.0,
            ..Turn::default()
        };
        assert_eq!(
            rows([
                (Workload::Paced, Subject::OneNode, turn(600.0, 100.0)),
                (Workload::Paced, Subject::Previous, turn(1_000.0, 100.0)),
                (Workload::Paced, Subject::Restate, turn(300.0, 1_800.0)),
            ]),
            [
                "| paced: steps per core of server and application vs. Restate: at least 2 | 3.00 | 3.00 to 3.00 \
                 | met |",
                "| paced: the server's processor time vs. the previous release: at most 0.5 | 0.60 | 0.60 to 0.60 \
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
