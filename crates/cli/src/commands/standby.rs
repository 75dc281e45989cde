//! `standby`.

use std::process::ExitCode;

use anyhow::Context as _;
use api::standby::{self, Degrade, PartnerStatus, Promote};
use clap::Subcommand;

use crate::{
    Remote,
    client::{Client, Reply},
    output::{Format, json as print_json, line, table, text},
};

const DEGRADED: &str = "DEGRADED: `geo` sessions wait for no other region until `orchestra standby resume`";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show whether this cluster owns the sessions, and how far it is behind its owner otherwise. Exit code 4 if a
    /// shard does not follow its owner, or if a partner holds other sessions or owns the same ones.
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
    /// Print what the node at --url saved before its cluster copied the owner again, as one JSON object per line.
    ///
    /// These sessions, records of memory and schedules changed there, and the next owner never received that.
    /// `orchestra export --orphaned` prints the sessions alone, for `orchestra import`. The node keeps all of them
    /// until you delete `set-aside/*/orphans` in its data directory, which it allows while it runs.
    Orphans {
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
        Command::Orphans { remote } => {
            let print = |orphan: &str| {
                line(orphan);
                Ok(())
            };
            read_orphans(&remote.client()?, print).await?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Degrade { remote } => degrade(true, &remote).await,
        Command::Resume { remote } => degrade(false, &remote).await,
        Command::Promote { force, remote } => {
            let promoted = remote
                .client()?
                .call(&standby::PROMOTE)
                .body(&Promote { force, ..Promote::default() })
                .send()
                .await?;
            match remote.output {
                Format::Json => print_json(&promoted.json),
                Format::Table | Format::Markdown => {
                    line(format!(
                        "this cluster owns the sessions now; took over {} shards",
                        promoted.body.shards
                    ));
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Calls `each` with every line of the orphans that the node has saved, as they arrive.
pub(super) async fn read_orphans(
    client: &Client,
    mut each: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut response = client.call(&standby::ORPHANS).response().await?;
    let mut pending = Vec::new();
    while let Some(chunk) = response.chunk().await.context("cannot read the orphans")? {
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            pending.extend_from_slice(piece);
            if let Some(complete) = pending.strip_suffix(b"\n") {
                each(std::str::from_utf8(complete).context("cannot read the orphans")?)?;
                pending.clear();
            }
        }
    }
    anyhow::ensure!(pending.is_empty(), "the orphans end in the middle of a line");
    Ok(())
}

async fn degrade(degraded: bool, remote: &Remote) -> anyhow::Result<ExitCode> {
    let body = Degrade { degraded };
    remote.client()?.call(&standby::DEGRADE).body(&body).send().await?;
    match remote.output {
        Format::Json => print_json(&body),
        _ if degraded => line(DEGRADED),
        _ => line("`geo` sessions wait for another region"),
    }
    Ok(ExitCode::SUCCESS)
}

async fn status(remote: &Remote) -> anyhow::Result<ExitCode> {
    let Reply { body: status, json } = remote.client()?.call(&standby::GET).send().await?;
    let code = if status.shards.iter().any(|shard| shard.problem.is_some()) { 4 } else { 0 };
    if remote.output == Format::Json {
        print_json(&json);
        return Ok(ExitCode::from(code));
    }
    line(format!("role of this cluster: {}", text(&status.role)));
    if status.degraded {
        line(DEGRADED);
    }
    match &status.partner {
        Some(partner) => print_partner(partner),
        None => line("no other cluster is configured"),
    }
    let rows = status.shards.iter().map(|shard| {
        [
            text(&shard.shard),
            text(&shard.owned),
            text(&shard.epoch),
            text(&shard.position),
            text(&shard.behind),
            text(&shard.behind_bytes),
            text(&shard.behind_ms),
        ]
    });
    table(&["shard", "owned", "epoch", "position", "entries behind", "bytes behind", "ms behind"], rows);
    for shard in status.shards.iter().filter(|shard| shard.problem.is_some()) {
        line(format!("shard {}: {}", shard.shard, text(&shard.problem)));
    }
    if let Some(last) = status.moves.first() {
        let [from, to, reason] = [&*last.from, &last.to, &last.reason].map(text);
        line(format!("last move: from {from} to {to} at {} ({reason})", last.at));
    }
    Ok(ExitCode::from(code))
}

fn print_partner(partner: &PartnerStatus) {
    for other in &partner.clusters {
        line(format!("cluster {} answered {} ms ago", text(&other.cluster), text(&other.last_contact_ms)));
    }
    if let Some(reason) = &partner.unreachable {
        line(format!("cannot reach another cluster: {reason}"));
    }
    if let Some(reason) = partner.witness.as_ref().and_then(|witness| witness.unreachable.as_ref()) {
        line(format!("cannot use the witness: {reason}"));
    }
}
