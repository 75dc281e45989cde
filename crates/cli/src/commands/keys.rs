//! `keys`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::bail;
use api::keys::{KeyList, RotateKeys};
use clap::Subcommand;
use keyring::MasterFile;

use crate::{
    Remote,
    output::{Format, json, line, table, text, warn},
};

/// Longer than a node waits for the others.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(40);
/// Pause between two looks at the nodes.
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write a new master key to a file. Does not need a node.
    Generate {
        /// The file. Keep a copy elsewhere: without it, neither data nor backups can be read.
        file: PathBuf,
        /// Put the key before those that the file has, to prepare `keys rotate --master`.
        #[arg(long)]
        add: bool,
    },
    /// Show the keys of every node. Exit code 4 if a node does not respond, or cannot move its values to a new key.
    List {
        /// First wait until no node is encrypting or rotating.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Give every encrypted node a new data key. It moves its values to that in the background. Exit code 4 if a node
    /// does not respond, or fails.
    Rotate {
        /// Instead, wrap the data keys with the current master key. This touches no data.
        #[arg(long)]
        master: bool,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (reply, format) = match command {
        Command::Generate { file, add } => {
            match (file.exists(), add) {
                (true, false) => {
                    bail!("{} exists: --add puts a new key before the ones in it", file.display())
                }
                (false, true) => bail!("{} does not exist: leave out --add to create it", file.display()),
                _ => line(format!("wrote the master key {}", MasterFile::new(file).add_key()?)),
            }
            return Ok(ExitCode::SUCCESS);
        }
        Command::List { wait, remote } => {
            let client = remote.client()?;
            loop {
                let reply = client.call(&api::keys::LIST).send().await?;
                if !wait || !is_busy(&reply.body) {
                    break (reply, remote.output);
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Command::Rotate { master, remote } => {
            let client = remote.client()?;
            let call = client.call(&api::keys::ROTATE).body(&RotateKeys { master }).timeout(ROTATE_TIMEOUT);
            let reply = call.send().await?;
            if reply.body.nodes_missing.is_empty()
                && reply.body.nodes.iter().all(|node| node.master.is_none())
            {
                bail!("no node is encrypted: add [encryption] to their configuration");
            }
            (reply, remote.output)
        }
    };
    if format == Format::Json {
        json(&reply.json);
    } else {
        show(&reply.body);
    }
    let problems = problems(&reply.body);
    problems.iter().for_each(|problem| warn(problem));
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(4) })
}

/// Whether a node is moving its values, and has met no problem.
fn is_busy(list: &KeyList) -> bool {
    list.nodes.iter().any(|node| node.problem.is_none() && ["encrypting", "rotating"].contains(&&*node.state))
}

fn show(list: &KeyList) {
    let rows = list.nodes.iter().map(|node| {
        let newest = node.data_keys.last();
        let left = node.values_left.zip(node.values).map(|(left, all)| format!("{left} of {all}"));
        [
            text(&node.node),
            text(&node.state),
            text(&node.master),
            text(&newest.map(|key| key.id)),
            text(&newest.map(|key| &key.created_at)),
            text(&left),
        ]
    });
    table(&["node", "state", "master key", "data key", "created", "values left"], rows);
}

fn problems(list: &KeyList) -> Vec<String> {
    let missing = list.nodes_missing.iter().map(|node| format!("node {node} did not respond"));
    let failed = list.nodes.iter().filter_map(|node| {
        let reason = node.error.as_ref().or(node.problem.as_ref())?;
        Some(format!("node {}: {reason}", node.node))
    });
    missing.chain(failed).collect()
}
