//! Checks `orchestra regions drill` from the outside.

use std::process::{Output, Stdio};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use testkit::binary;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use super::{hosts::Hosts, load::Load, status, wait::until};
use crate::launcher::NAMES;

fn command(hosts: &Hosts, load: &Load) -> anyhow::Result<Command> {
    let mut command = hosts.command(&binary()?);
    command.args(["regions", "drill", "--output", "json", "--url", load.url(0)]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a whole drill, which must lose nothing and leave nothing behind. On a busy machine it may miss its target.
pub(super) async fn complete(hosts: &Hosts, load: &Load) -> anyhow::Result<()> {
    let before = locations(load).await?;
    let output = until("the drill to begin", async || {
        let output = command(hosts, load)?.output().await?;
        ensure!(!stderr(&output).contains("nothing was moved"), "{}", stderr(&output));
        Ok(output)
    })
    .await?;
    let report: Value = serde_json::from_slice(&output.stdout).with_context(|| stderr(&output))?;
    let code = if report["passed"] == true { 0 } else { 4 };
    ensure!(output.status.code() == Some(code), "the drill has ended with {}: {report}", output.status);
    for (region, name) in NAMES.iter().enumerate() {
        let mut rows = report["regions"].as_array().into_iter().flatten();
        let row =
            rows.find(|row| row["region"] == *name).with_context(|| format!("{report} lacks {name}"))?;
        let has_moved = row["from"] == NAMES[before[region]] && row["to"] != row["from"];
        ensure!(
            has_moved && row["sessions"].as_u64() > Some(0) && row["lost"] == 0,
            "the drill reports {row}"
        );
    }
    check_traces(load, &before).await
}

/// Interrupts a drill once it has moved sessions away.
pub(super) async fn interrupt(hosts: &Hosts, load: &Load) -> anyhow::Result<()> {
    let before = locations(load).await?;
    let (mut drill, mut notes) = until("the drill to move sessions", async || {
        let mut drill = command(hosts, load)?.spawn()?;
        let mut notes = BufReader::new(drill.stderr.take().context("the drill has no output")?).lines();
        let mut said = Vec::new();
        while let Some(note) = notes.next_line().await? {
            if note.starts_with("moving") {
                return Ok((drill, notes));
            }
            said.push(note);
        }
        anyhow::bail!("it has said {said:?}")
    })
    .await?;
    let process = drill.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("the drill has ended")?;
    kill_process(process, Signal::INT)?;
    let mut last = String::new();
    while let Some(note) = notes.next_line().await? {
        last = note;
    }
    let status = drill.wait().await?;
    ensure!(status.code() == Some(1) && last.contains("interrupted"), "it has ended with {status}: {last}");
    check_traces(load, &before).await
}

/// Checks that a drill does not begin. The status must have problems.
pub(super) async fn check_refusal(hosts: &Hosts, load: &Load) -> anyhow::Result<()> {
    let output = command(hosts, load)?.output().await?;
    let is_refused = output.status.code() == Some(1) && stderr(&output).contains("nothing was moved");
    ensure!(is_refused, "while a region is down, the drill ends with {}: {}", output.status, stderr(&output));
    Ok(())
}

async fn locations(load: &Load) -> anyhow::Result<Vec<usize>> {
    Ok(status::until_owners(load, None).await?.iter().map(|owner| owner.location).collect())
}

/// Checks that all sessions are owned where they were before, and that those of the drill are gone.
async fn check_traces(load: &Load, before: &[usize]) -> anyhow::Result<()> {
    let after = locations(load).await?;
    ensure!(after == before, "the drill has moved the sessions of {NAMES:?} from {before:?} to {after:?}");
    let page = load.get(0, "/v1/sessions?workflow=orchestra-drill").await?;
    ensure!(page["sessions"][0].is_null(), "the drill has left sessions behind: {page}");
    Ok(())
}
