//! `standby`.

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::json;

use crate::{
    Remote,
    output::{Format, json as print_json, line, table, text},
};

const DEGRADED: &str = "DEGRADED: `geo` sessions wait for no other region until `orchestra standby resume`";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show whether this cluster owns the sessions, and how far it is behind its owner otherwise. Exit code 4 if a
    /// shard does not follow its owner.
    Status {
        #[command(flatten)]
        remote: Remote,
    },
    /// Make the standby at --url the owner of all sessions.
    ///
    /// The present owner stops taking requests, and the standby begins once it has everything. Nothing is lost.
    Promote {
        /// Take the sessions over although their owner does not answer. What it acknowledged and the standby has not
        /// received is then missing; `orchestra standby status` shows how far the standby was behind.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Let `geo` sessions of the owner at --url go on although no other region confirms them.
    ///
    /// Until `resume`, what they do is lost with this region, and responses report their durability as `degraded`.
    Degrade {
        #[command(flatten)]
        remote: Remote,
    },
    /// Make `geo` sessions wait for another region again, after `degrade`.
    Resume {
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Status { remote } => status(&remote).await,
        Command::Degrade { remote } => degrade(true, &remote).await,
        Command::Resume { remote } => degrade(false, &remote).await,
        Command::Promote { force, remote } => {
            let promoted = remote.client()?.post("/v1/standby/promote", &json!({"force": force})).await?;
            match remote.output {
                Format::Json => print_json(&promoted),
                Format::Table | Format::Markdown => {
                    line(format!(
                        "this cluster owns the sessions now; took over {} shards",
                        promoted["shards"]
                    ));
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn degrade(degraded: bool, remote: &Remote) -> anyhow::Result<ExitCode> {
    let body = json!({"degraded": degraded});
    remote.client()?.post("/v1/standby/degrade", &body).await?;
    match remote.output {
        Format::Json => print_json(&body),
        _ if degraded => line(DEGRADED),
        _ => line("`geo` sessions wait for another region"),
    }
    Ok(ExitCode::SUCCESS)
}

async fn status(remote: &Remote) -> anyhow::Result<ExitCode> {
    let status = remote.client()?.get("/v1/standby").await?;
    let shards = status["shards"].as_array().cloned().unwrap_or_default();
    let code = if shards.iter().any(|shard| shard["problem"].is_string()) { 4 } else { 0 };
    if remote.output == Format::Json {
        print_json(&status);
        return Ok(ExitCode::from(code));
    }
    line(format!("role of this cluster: {}", text(&status["role"])));
    if status["degraded"] == true {
        line(DEGRADED);
    }
    let partner = &status["partner"];
    if partner.is_null() {
        line("no other cluster is configured");
    }
    for cluster in partner["clusters"].as_array().into_iter().flatten() {
        line(format!(
            "cluster {} answered {} ms ago",
            text(&cluster["cluster"]),
            text(&cluster["last_contact_ms"])
        ));
    }
    for (what, problem) in [("reach another cluster", partner), ("use the witness", &partner["witness"])] {
        if let Some(reason) = problem["unreachable"].as_str() {
            line(format!("cannot {what}: {reason}"));
        }
    }
    let columns = [
        ("shard", "/shard"),
        ("owned", "/owned"),
        ("epoch", "/epoch"),
        ("position", "/position"),
        ("entries behind", "/behind"),
        ("bytes behind", "/behind_bytes"),
        ("ms behind", "/behind_ms"),
    ];
    table(&columns, &shards);
    for shard in shards.iter().filter(|shard| shard["problem"].is_string()) {
        line(format!("shard {}: {}", shard["shard"], text(&shard["problem"])));
    }
    Ok(ExitCode::from(code))
}
