//! The sessions of [`crate::peers`] on Orchestra alone, by shards and by nodes. All nodes share this machine, so the
//! costs of a step carry over to a real cluster, and the rates do not.

mod cgroup;
mod nodes;

use std::{path::PathBuf, time::Duration};

use anyhow::Context as _;
use clap::{Args, value_parser};

use crate::{
    bench, line,
    peers::{
        SHARDS, WARM_UP,
        load::CLIENTS_MAX,
        orchestra::{Setup, WEEK},
        report::disk_counter,
        turn::{self, Plan, Turn},
        work::{self, Workload},
    },
};

/// Nodes and shards. One node comes before the larger clusters with the same shards, which are compared with it.
const CLUSTERS: [(usize, u16); 4] = [(1, 1), (1, 16), (1, SHARDS), (3, SHARDS)];

#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Concurrent clients. Each waits for its session, unless that is a slow one.
    #[arg(long, default_value_t = 256, conflicts_with = "nodes")]
    #[arg(value_parser = value_parser!(u16).range(1..=i64::from(CLIENTS_MAX)))]
    clients: u16,
    /// Seconds for which each cluster is measured, after a warm-up.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    #[command(flatten)]
    growth: nodes::GrowthArgs,
}

/// Returns whether all targets are met. Only a run with `--nodes` has any.
pub(crate) async fn run(args: ScaleArgs) -> anyhow::Result<bool> {
    let ScaleArgs { directory, clients, seconds, growth } = args;
    if !growth.nodes.is_empty() {
        return Box::pin(nodes::run(&growth, &directory, seconds.into())).await;
    }
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    line(format!(
        "{cores} cores, shared by the load and all nodes; {} build; {clients} clients; {seconds} s on new nodes, which \
         remove nothing.\nA session has {} steps and on average {} bytes of values.\n",
        bench::build(),
        work::STEPS,
        Workload::Agent.session_bytes()
    ));
    line(
        "| nodes | shards | steps/s | CPU per step: all nodes, each | written per step and node \
         | between nodes per step | CPU idle, stolen |\n|---|---|---|---|---|---|---|",
    );
    let plan = Plan { clients, fill: WARM_UP, measure: Duration::from_secs(seconds.into()) };
    let (mut turns, mut client_bytes) = (Vec::new(), 0.0);
    for (nodes, shards) in CLUSTERS {
        let turn = turn::of_orchestra(&directory, Setup { nodes, shards, retention: WEEK }, plan).await;
        let turn = turn.with_context(|| format!("{nodes} nodes with {shards} shards"))?;
        if nodes == 1 {
            client_bytes = turn.loopback_bytes;
        }
        line(row(nodes.try_into()?, shards, &turn, client_bytes));
        turns.push(turn);
    }
    line(format!(
        "\n{}\nBytes between nodes are those on loopback, less the {client_bytes:.0} a step that one node exchanges \
         with clients, workers and the vendor.",
        disk_counter(turns.iter())
    ));
    Ok(true)
}

/// `client_bytes` is the traffic per step that a single node has too.
fn row(nodes: u32, shards: u16, turn: &Turn, client_bytes: f64) -> String {
    format!(
        "| {nodes} | {shards} | {:.0} | {:.0}, {:.0} µs | {:.0} B | {:.0} B | {:.0} %, {:.0} % |",
        turn.steps_per_second,
        turn.server_micros,
        turn.server_micros / f64::from(nodes),
        turn.disk_bytes(),
        turn.loopback_bytes - client_bytes,
        turn.unused.idle,
        turn.unused.stolen
    )
}
