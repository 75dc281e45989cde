//! `regions finalize`: completes the upgrade of all regions.

use std::{path::Path, process::ExitCode};

use anyhow::{Context as _, bail};
use api::{cluster::FINALIZE, standby::ClusterRole};
use futures_util::future::join_all;
use machine::MACHINE_VERSION;
use server::config::FileKind;

use super::fleet::{self, Credentials, Group, Node, Probe};
use crate::output::{line, text, warn};

pub(super) async fn finalize(file: &Path, credentials: &Credentials) -> anyhow::Result<ExitCode> {
    let is_router = FileKind::detect(file) == FileKind::Router;
    let groups = match is_router {
        true => fleet::from_router(file, credentials)?,
        false => fleet::from_world(file, credentials)?,
    };
    let answers = join_all(groups.iter().map(Group::probe)).await;
    let (mut owners, mut obstacles) = (Vec::new(), Vec::new());
    for (group, probes) in groups.iter().zip(&answers) {
        obstacles.extend(
            probes.iter().filter_map(|(node, probe)| Some(format!("{} {}", node.url, obstacle(probe)?))),
        );
        match owner(probes) {
            Some(node) => owners.push((group, node)),
            None => obstacles.push(format!("no node of {} takes requests", group.name)),
        }
    }
    if !obstacles.is_empty() {
        bail!("nothing was finalized:\n  {}", obstacles.join("\n  "));
    }
    // Standbys get the new level with the entries of their owner.
    for (group, node) in owners {
        let finalized = node.client.call(&FINALIZE).bytes("application/json", "{}").send_with_retries().await;
        let finalized = finalized
            .with_context(|| format!("cannot finalize {}; repeating the command is safe", group.name))?;
        line(format!("{} is at feature level {}", group.name, finalized.body.feature_level));
    }
    if is_router && groups.iter().all(|group| !group.is_witness) {
        warn(
            "the file names no witness: if there is one, list its nodes in `witness` and repeat this command",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Why a node could not go on at the feature level of this program.
fn obstacle(probe: &Probe) -> Option<String> {
    match probe {
        Probe::Silent(reason) => Some(format!("does not answer: {reason}")),
        Probe::New => Some("belongs to no cluster yet".to_owned()),
        Probe::Member(activity) if activity.feature_level_max >= Some(MACHINE_VERSION) => None,
        Probe::Member(activity) => Some(format!(
            "runs release {}, which lacks feature level {MACHINE_VERSION}",
            text(&activity.release)
        )),
    }
}

/// A ready node of the latest owner.
fn owner<'a>(probes: &[(&'a Node, Probe)]) -> Option<&'a Node> {
    let owners = probes.iter().filter_map(|(node, probe)| match probe {
        Probe::Member(activity) if activity.role == ClusterRole::OWNER && activity.errors.is_empty() => {
            Some((activity.epoch, *node))
        }
        _ => None,
    });
    owners.max_by_key(|(epoch, _)| *epoch).map(|(_, node)| node)
}
