//! Backups and exports, by the command line as an operator makes them.

use std::{fs::File, path::Path, process::Stdio, time::Duration};

use anyhow::{Context as _, ensure};
use testkit::{Cluster, binary, wait_until};
use tokio::process::Command;

use crate::api::Api;

/// Timeout of a call that reads or writes a whole session.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// A client of a node that has time for large sessions.
pub(super) fn api(cluster: &Cluster, node: usize) -> anyhow::Result<Api> {
    Api::with_timeout(&cluster.url(node), CALL_TIMEOUT)
}

/// Waits until a session has completed, and returns the number of its events.
pub(super) async fn until_completed(api: &Api, id: &str, timeout: Duration) -> anyhow::Result<u64> {
    let path = format!("/v1/sessions/{id}?links=true");
    let ended = wait_until("the session to end", timeout, async || {
        // Reading a session with many steps takes processor time away from them.
        tokio::time::sleep(Duration::from_millis(500)).await;
        api.get(&path).await.ok().filter(|session| !session["ended_at"].is_null())
    });
    let session = ended.await?;
    ensure!(session["status"] == "completed", "the session has ended with {}", session["error"]);
    session["events"].as_u64().context("the session does not count its events")
}

/// Runs the program. Returns what it has printed, unless `stdout` is a file.
async fn orchestra(arguments: &[&str], stdout: Stdio) -> anyhow::Result<String> {
    let mut command = Command::new(binary()?);
    command.args(arguments).stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped()).kill_on_drop(true);
    let output = command.spawn()?.wait_with_output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "orchestra {}: {}", arguments.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Backs a cluster up, and starts a node that is restored from that.
pub(super) async fn restored(cluster: &Cluster, directory: &Path, config: &str) -> anyhow::Result<Cluster> {
    let [store, data] = ["store", "node-0/data"].map(|name| directory.join(name).display().to_string());
    std::fs::create_dir_all(directory)?;
    orchestra(&["backup", "create", "--to", &store, "--url", &cluster.url(0)], Stdio::null()).await?;
    orchestra(&["backup", "verify", "--from", &store], Stdio::null()).await?;
    orchestra(&["backup", "restore", "--from", &store, "--data-dir", &data], Stdio::null()).await?;
    Box::pin(Cluster::start(directory, 1, config)).await
}

/// Exports a session, and returns the size of the file.
pub(super) async fn export(cluster: &Cluster, id: &str, file: &Path) -> anyhow::Result<u64> {
    orchestra(&["export", id, "--url", &cluster.url(0)], File::create(file)?.into()).await?;
    Ok(file.metadata()?.len())
}

/// Imports a session, and returns its new id.
pub(super) async fn import(cluster: &Cluster, file: &Path) -> anyhow::Result<String> {
    let file = file.display().to_string();
    let printed = orchestra(&["import", &file, "--url", &cluster.url(0)], Stdio::piped()).await?;
    let (_, id) = printed.trim().split_once(" -> ").with_context(|| format!("import printed {printed:?}"))?;
    Ok(id.to_owned())
}
