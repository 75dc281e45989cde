//! What the ledger costs: its share of a step, and the time of a month's reports.

mod month;
mod step;

use std::{path::Path, time::Duration};

use self::month::{Month, ROUTES};
use crate::{
    bench, line,
    peers::{
        SHARDS,
        orchestra::{Setup, WEEK},
        turn::{self, Plan},
    },
    report::{
        Bench, Report,
        Target::{AtMost, Reference},
    },
};

/// The load of `loadtest scale`, for a shorter time.
const PLAN: Plan = Plan { clients: 256, fill: Duration::from_secs(3), measure: Duration::from_secs(10) };
/// Number of times that each report is requested.
const REQUESTS: usize = 5;

/// Returns whether no target was missed.
pub(crate) async fn run(directory: &Path) -> anyhow::Result<bool> {
    line(format!("{} build, data below {}", bench::build(), directory.display()));
    let mut report = Report::new(std::io::stdout(), "");

    let setup = Setup { nodes: 1, shards: SHARDS, retention: WEEK };
    let whole = Box::pin(turn::of_orchestra(directory, setup, PLAN)).await?.server_micros;
    report.add(Bench::new("a step of an agent on one node", "µs of CPU", Reference), [whole]);
    let turns = tokio::task::block_in_place(|| step::alternate(directory))?;
    for (name, side) in [("applying it at level 4", 0), ("applying it at level 5, with the ledger", 1)] {
        report.add(Bench::new(name, "µs of CPU", Reference), turns.iter().map(|turn| turn[side]));
    }
    let shares = turns.iter().map(|[without, with]| 100.0 * (with - without) / whole);
    report.add(Bench::new("the ledger's share of a step", "%", AtMost(3.0)), shares);

    let month = Box::pin(Month::fill(directory, 1_000, 30)).await?;
    for route in ROUTES {
        let mut samples = Vec::new();
        for _ in 0..REQUESTS {
            samples.push(month.time_ms(&route).await?);
        }
        report.add(
            Bench::new(&format!("1,000 workflows, 30 days: {}", route.name), "ms", AtMost(1e3)),
            samples,
        );
    }
    report.finish()
}
