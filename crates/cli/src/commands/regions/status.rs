//! `regions status`.

use std::process::ExitCode;

use api::router::{CopyStatus, LIST_REGIONS, RegionList};

use crate::{
    Remote,
    output::{Format, json as print_json, line, table, text},
};

pub(super) async fn status(remote: &Remote) -> anyhow::Result<ExitCode> {
    let status = remote.client()?.call(&LIST_REGIONS).send().await?;
    match remote.output {
        Format::Json => print_json(&status.json),
        Format::Table | Format::Markdown => {
            print_tables(&status.body);
            print_copies(&status.body);
            print_problems(&status.body);
        }
    }
    let is_whole = status.body.regions.iter().all(|region| region.acting > 0);
    Ok(ExitCode::from(if is_whole && status.body.problems.is_empty() { 0 } else { 4 }))
}

fn print_tables(RegionList { here, regions, latency, home, .. }: &RegionList) {
    line(format!("region of this router: {}", text(here)));
    line(format!("home of schedules: {}", text(home)));
    let keys = regions.iter().filter(|region| region.takes_keys).map(|region| text(&region.name));
    line(format!("regions that keys select: {}", keys.collect::<Vec<_>>().join(", ")));
    let rows = regions.iter().map(|region| {
        [
            text(&region.name),
            text(&region.owner),
            text(&region.epoch),
            text(&region.nodes),
            text(&region.acting),
            text(&region.standby),
            text(&region.failing),
        ]
    });
    table(&["region", "owned in", "epoch", "nodes", "taking requests", "on standby", "failing"], rows);
    let rows = regions.iter().map(|region| {
        [
            text(&region.name),
            text(&region.round_trip_ms),
            text(&region.standby_behind_ms),
            text(&region.standby_behind_bytes),
            text(&region.packet_loss_percent),
        ]
    });
    table(&["region", "round trip (ms)", "standby behind (ms)", "(bytes)", "packets lost (%)"], rows);
    let rows = latency.iter().map(|latency| {
        [
            text(&latency.name),
            text(&latency.target),
            text(&latency.p50),
            text(&latency.p95),
            text(&latency.p99),
            text(&latency.failed),
            text(&latency.state),
        ]
    });
    table(&["at this router", "P95 target (ms)", "P50", "P95", "P99", "failed", "state"], rows);
}

/// A row for every cluster that holds sessions, and one for the witness.
fn print_copies(RegionList { regions, witness, .. }: &RegionList) {
    let row = |holds: &str, copy: &CopyStatus| {
        [
            text(holds),
            text(&copy.location),
            format!("{}{}", text(&copy.state), if copy.drained { ", drained" } else { "" }),
            text(&copy.silent_ms.map(|ms| ms / 1_000)),
            text(&copy.behind_ms),
            format!("{} of {}", copy.answering, copy.nodes),
            format!("{} of {}", copy.working, copy.voters),
            text(&(!copy.releases.is_empty()).then(|| copy.releases.join(", "))),
            text(&copy.has_orphans.then_some("yes")),
        ]
    };
    let mut rows = Vec::new();
    for region in regions {
        rows.extend(region.copies.iter().map(|copy| row(&region.name, copy)));
    }
    rows.extend(witness.iter().map(|witness| row("(witness)", witness)));
    if !rows.is_empty() {
        table(
            &[
                "copy of",
                "in",
                "state",
                "silent (s)",
                "behind (ms)",
                "answering",
                "voting",
                "release",
                "orphans",
            ],
            rows,
        );
    }
}

fn print_problems(RegionList { differing_machines, problems, .. }: &RegionList) {
    if !differing_machines.is_empty() {
        let machines = text(&differing_machines.join(", "));
        line(format!("machines whose world file differs from that of this router: {machines}"));
    }
    for problem in problems {
        line(format!("problem: {}", text(problem)));
    }
}
