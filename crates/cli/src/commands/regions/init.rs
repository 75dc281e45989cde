//! `regions init`: founds what a world still lacks.

use std::{path::Path, process::ExitCode, time::Duration};

use anyhow::{Context as _, bail};
use api::{
    cluster::FOUND,
    standby::{ClusterRole, CopyState},
};
use tokio::time::Instant;

use super::fleet::{self, Credentials, Group, Node, Probe};
use crate::{
    client::Problem,
    output::{line, text, warn},
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait before the user learns for what.
const SILENCE: Duration = Duration::from_secs(15);

pub(super) async fn init(
    file: &Path,
    credentials: &Credentials,
    timeout: Duration,
) -> anyhow::Result<ExitCode> {
    let groups = fleet::from_world(file, credentials)?;
    let deadline = Instant::now() + timeout;
    for group in &groups {
        let probes = wait_for(group, deadline, |probes| unheard(group, probes)).await?;
        let is_founded = !exists(&probes)
            && found(&group.nodes[0]).await.with_context(|| format!("cannot found {}", group.name))?;
        line(if is_founded {
            format!("founded {}", group.name)
        } else {
            format!("{} exists already", group.name)
        });
    }
    for group in &groups {
        wait_for(group, deadline, unsettled).await?;
    }
    line("every region has an owner, and all standbys follow");
    Ok(ExitCode::SUCCESS)
}

fn exists(probes: &[(&Node, Probe)]) -> bool {
    probes.iter().any(|(_, probe)| matches!(probe, Probe::Member(_)))
}

/// The nodes that have to answer before it is known whether the group exists. A second founding would split it.
fn unheard(group: &Group, probes: &[(&Node, Probe)]) -> Vec<String> {
    if exists(probes) {
        return Vec::new();
    }
    // The witness is a single cluster, so no other one could show that it exists.
    let needed = probes.iter().filter(|(node, _)| node.is_first || group.is_witness);
    let silent = needed.filter_map(|(node, probe)| match probe {
        Probe::Silent(reason) => Some(format!("{} does not answer: {reason}", node.url)),
        Probe::New | Probe::Member(_) => None,
    });
    silent.collect()
}

/// The nodes that neither take requests nor follow an owner yet.
fn unsettled(probes: &[(&Node, Probe)]) -> Vec<String> {
    let mut reasons = Vec::new();
    let mut has_owner = false;
    for (node, probe) in probes {
        let reason = match probe {
            Probe::Silent(reason) => format!("does not answer: {reason}"),
            Probe::New => "belongs to no cluster yet".to_owned(),
            Probe::Member(activity) if !activity.errors.is_empty() => {
                format!("is not ready: {}", text(&activity.errors.join("; ")))
            }
            Probe::Member(activity) => {
                let is_owner = activity.role == ClusterRole::OWNER;
                has_owner |= is_owner;
                match &activity.state {
                    Some(state) if *state == CopyState::FOLLOWING => continue,
                    Some(state) if is_owner && *state == CopyState::OWNER => continue,
                    state => format!("is in the state {}", text(state)),
                }
            }
        };
        reasons.push(format!("{} {reason}", node.url));
    }
    if reasons.is_empty() && !has_owner {
        reasons.push("no cluster owns the sessions".to_owned());
    }
    reasons
}

/// Asks the nodes of a group until `obstacles` finds none in their answers, and returns those answers.
async fn wait_for(
    group: &Group,
    deadline: Instant,
    obstacles: impl Fn(&[(&Node, Probe)]) -> Vec<String>,
) -> anyhow::Result<Vec<(&Node, Probe)>> {
    let mut told = Instant::now();
    loop {
        let probes = group.probe().await;
        let obstacles = obstacles(&probes).join("\n  ");
        if obstacles.is_empty() {
            return Ok(probes);
        }
        if Instant::now() >= deadline {
            bail!("gave up waiting for {}; repeating the command is safe\n  {obstacles}", group.name);
        }
        if told.elapsed() >= SILENCE {
            warn(&format!("still waiting for {}\n  {obstacles}", group.name));
            told = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Tells a node to found its cluster. Returns false if it has learnt meanwhile that the sessions exist.
async fn found(node: &Node) -> anyhow::Result<bool> {
    match node.client.call(&FOUND).bytes("application/json", "{}").send_with_retries().await {
        Ok(_) => Ok(true),
        Err(error) if error.downcast_ref::<Problem>().is_some_and(|problem| problem.code == "conflict") => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
