//! `workers versions` and `workers move`.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use api::versions::{self, MoveRequest, VersionList, WorkerVersion};
use clap::{ArgGroup, Args};
use futures_util::future::try_join_all;

use super::merged::{warn_of_missing, warn_of_silent};
use crate::{
    Remote,
    client::Client,
    output::{Format, json, line, table, text},
};

/// Number of sessions that are moved at the same time.
const MOVES_MAX: usize = 16;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").required(true).args(["sessions", "from"])))]
pub(crate) struct MoveArgs {
    /// Ids of the sessions. A failed one can be moved before its retry.
    sessions: Vec<String>,
    /// Move all sessions of this version that have not ended.
    #[arg(long, value_name = "VERSION")]
    from: Option<String>,
    /// The version that gets their tasks from now on.
    #[arg(long, value_name = "VERSION", required_unless_present = "unpin")]
    to: Option<String>,
    /// Let them go on like new sessions: with the newest version, or with workers that have none.
    #[arg(long, conflicts_with = "to")]
    unpin: bool,
    /// Move only their tasks of this queue.
    #[arg(long)]
    queue: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn list(remote: &Remote) -> anyhow::Result<ExitCode> {
    let reply = remote.client()?.call(&versions::LIST).send().await?;
    let VersionList { versions, nodes_missing, missing_regions } = &reply.body;
    warn_of_missing(missing_regions, "versions");
    warn_of_silent(nodes_missing);
    match remote.output {
        Format::Json => json(&reply.json),
        _ if versions.is_empty() => line("no worker has a version, and no session needs one"),
        _ => show(versions, missing_regions.is_empty()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Without `is_whole`, sessions may be missing.
pub(super) fn show(versions: &[WorkerVersion], is_whole: bool) {
    let rows = versions.iter().map(|of| {
        let state = match (of.is_newest, of.sessions, of.workers) {
            (true, ..) => "newest",
            (_, 0, _) if is_whole => "no longer needed",
            (_, 0, _) => "unknown",
            (_, _, 0) => "needed, but has no worker",
            _ => "needed",
        };
        let sessions = format!("{}{}", of.sessions, if of.has_more { "+" } else { "" });
        [text(&of.queue), text(&of.version), text(&of.workers), sessions, text(state)]
    });
    table(&["queue", "version", "workers", "sessions", "state"], rows);
}

pub(super) async fn move_sessions(args: MoveArgs) -> anyhow::Result<ExitCode> {
    let (client, to) = (args.remote.client()?, args.to.unwrap_or_default());
    let request = MoveRequest { to, queue: args.queue };
    let moved = match &args.from {
        Some(from) => move_version(&client, from, &request).await?,
        None => move_each(&client, &args.sessions, &request).await?,
    };
    match args.remote.output {
        Format::Json => json(&serde_json::json!({"moved": moved})),
        _ if args.unpin => line(format!("sessions unpinned: {moved}")),
        _ => line(format!("sessions moved to version {}: {moved}", request.to)),
    }
    Ok(ExitCode::SUCCESS)
}

async fn move_version(client: &Client, from: &str, request: &MoveRequest) -> anyhow::Result<usize> {
    ensure!(from != request.to, "--from and --to name the same version");
    let mut moved = std::collections::BTreeSet::new();
    loop {
        let VersionList { mut versions, missing_regions, .. } =
            client.call(&versions::LIST).send().await?.body;
        versions
            .retain(|of| of.version == from && request.queue.as_ref().is_none_or(|queue| *queue == of.queue));
        if let Some(newest) = versions.iter().find(|of| of.is_newest) {
            bail!(
                "version {from} still gets the new sessions of queue {}: stop its workers first",
                newest.queue
            );
        }
        if versions.iter().all(|of| of.session_ids.is_empty()) {
            warn_of_missing(&missing_regions, "sessions");
            return Ok(moved.len());
        }
        for WorkerVersion { queue, session_ids, .. } in versions {
            move_each(client, &session_ids, &MoveRequest { to: request.to.clone(), queue: Some(queue) })
                .await?;
            moved.extend(session_ids);
        }
    }
}

async fn move_each(client: &Client, sessions: &[String], request: &MoveRequest) -> anyhow::Result<usize> {
    for some in sessions.chunks(MOVES_MAX) {
        let calls = some.iter().map(|id| client.call(&versions::MOVE).path(id).body(request));
        try_join_all(calls.map(|call| async move { call.send().await })).await?;
    }
    Ok(sessions.len())
}
