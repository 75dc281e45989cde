//! `cluster status`.

use std::{process::ExitCode, time::Duration};

use api::cluster::{
    self, ClusterMember, ClusterPlacement, ClusterStatus, ReplicaStatus, Replicas, ShardStatus,
};
use indicatif::{HumanBytes, HumanDuration};
use tokio::time::sleep;

use crate::{
    Remote,
    client::Reply,
    output::{Format, json as print_json, line, table, text},
};

/// A replica that is no more entries behind is merely busy.
const BEHIND_MAX: u64 = 1_000;
/// A shard that has no quorum for a shorter time is merely changing its leader.
const HANDOVER: Duration = Duration::from_secs(1);

pub(super) async fn status(all: bool, remote: &Remote) -> anyhow::Result<ExitCode> {
    let client = remote.client()?;
    let Reply { body: mut status, mut json } = client.call(&cluster::GET).send().await?;
    let replicas = client.call(&cluster::REPLICAS).send().await?;
    if remote.output == Format::Json {
        json["replicas"] = replicas.json;
        print_json(&json);
        return Ok(ExitCode::SUCCESS);
    }
    if status.shards.values().any(lacks_quorum) {
        sleep(HANDOVER).await;
        let before = std::mem::replace(&mut status, client.call(&cluster::GET).send().await?.body);
        for (number, shard) in &mut status.shards {
            if lacks_quorum(shard) && !before.shards.get(number).is_some_and(lacks_quorum) {
                shard.quorum = None;
            }
        }
    }
    line(format!(
        "cluster {}, version {}, feature level {}\nthis node: {} work items in progress{}",
        text(&status.cluster),
        text(&status.version),
        text(&status.feature_level),
        text(&status.work_running),
        if status.draining { ", draining" } else { "" }
    ));
    print_nodes(&status);
    print_shards(&status, all);
    let (lost, shards) =
        (status.shards.values().filter(|shard| lacks_quorum(shard)).count(), status.shards.len());
    if lost > 0 {
        line(format!(
            "shards without a quorum: {lost} of {shards}; their sessions wait until more of their voters are up"
        ));
    }
    if let Some(placement) = &status.placement {
        print_placement(&status, placement);
    }
    print_replicas(&status, &replicas.body, all);
    for provider in &status.providers {
        line(format!("provider {}: circuit {}", text(&provider.name), text(&provider.circuit)));
    }
    if let Some(reason) = &status.writes_stopped {
        line(format!("writes are stopped: {reason}"));
    }
    if let Some(reason) = &status.refused {
        line(text(reason));
    }
    Ok(ExitCode::SUCCESS)
}

fn lacks_quorum(shard: &ShardStatus) -> bool {
    shard.quorum == Some(false)
}

/// Prints a table without the columns that are empty in every row.
fn sparse_table<const N: usize>(titles: [&str; N], rows: &[[String; N]]) {
    let used: Vec<usize> = (0..N).filter(|column| rows.iter().any(|row| !row[*column].is_empty())).collect();
    let titles: Vec<&str> = used.iter().map(|column| titles[*column]).collect();
    table(&titles, rows.iter().map(|row| used.iter().map(|column| row[*column].clone())));
}

/// Empty for 0, which is also what a node of release 0.4 leaves in place of a size.
fn size(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { HumanBytes(bytes).to_string() }
}

pub(super) fn span(seconds: u64) -> String {
    HumanDuration(Duration::from_secs(seconds.max(1))).to_string()
}

fn print_nodes(status: &ClusterStatus) {
    let row = |node: &ClusterMember| {
        let silent = node.silent_seconds.map(|seconds| format!("silent for {}", span(seconds)));
        let change = if node.leaving { Some("leaving") } else { node.joining.then_some("joining") };
        let state: Vec<_> = change.map(str::to_owned).into_iter().chain(silent).collect();
        [
            text(&node.name),
            state.join(", "),
            text(&node.zone),
            status.placement.as_ref().map(|_| text(&node.replicas)).unwrap_or_default(),
            size(node.bytes),
            size(node.free_bytes),
            text(&node.version),
            text(&node.feature_level),
            text(&node.id),
            text(&node.http),
            text(&node.grpc),
            text(&node.peer),
        ]
    };
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    // The length puts node-9 before node-10.
    nodes.sort_by_key(|node| (&node.zone, node.name.len(), &node.name));
    sparse_table(
        [
            "node", "state", "zone", "replicas", "size", "free", "version", "level", "id", "HTTP", "gRPC",
            "peer",
        ],
        &nodes.into_iter().map(row).collect::<Vec<_>>(),
    );
}

fn print_shards(status: &ClusterStatus, all: bool) {
    let titles = [if all { "shard" } else { "shards" }, "leader", "voters", "learners", "size", "position"];
    sparse_table(titles, &shard_rows(status, all));
}

/// Unless `all` are wanted, shards with the same leader and members share a row.
fn shard_rows(status: &ClusterStatus, all: bool) -> Vec<[String; 6]> {
    let numbered = status.shards.iter().filter_map(|(number, shard)| Some((number.parse().ok()?, shard)));
    let mut shards: Vec<(u16, &ShardStatus)> = numbered.collect();
    shards.sort_by_key(|(number, _)| *number);
    let mut groups: Vec<(Vec<u16>, u64, &ShardStatus)> = Vec::new();
    for (number, shard) in shards {
        let is_alike = |other: &ShardStatus| {
            (other.leader, other.quorum, &other.voters, &other.learners)
                == (shard.leader, shard.quorum, &shard.voters, &shard.learners)
        };
        match groups.iter_mut().find(|(_, _, other)| !all && is_alike(other)) {
            Some((numbers, bytes, _)) => {
                numbers.push(number);
                *bytes += shard.bytes;
            }
            None => groups.push((vec![number], shard.bytes, shard)),
        }
    }
    let row = |(numbers, bytes, shard): (Vec<u16>, u64, &ShardStatus)| {
        let leader = match shard.quorum {
            Some(false) => Some("no quorum".to_owned()),
            _ => shard.leader.map(|leader| names(status, &[leader])),
        };
        let is_everywhere = shard.voters.len() + shard.learners.len() == status.nodes.len();
        let learners = if is_everywhere && shard.learners.len() > 2 {
            "all others".to_owned()
        } else {
            names(status, &shard.learners)
        };
        let position = if all { text(&shard.position) } else { String::new() };
        let leader = leader.unwrap_or_else(|| "-".to_owned());
        [ranges(&numbers), leader, names(status, &shard.voters), learners, size(bytes), position]
    };
    groups.into_iter().map(row).collect()
}

/// Lists ascending numbers, with runs such as `3-7`.
fn ranges(numbers: &[u16]) -> String {
    let runs = numbers.chunk_by(|before, after| after - before == 1).map(|run| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    });
    runs.collect::<Vec<_>>().join(", ")
}

fn print_placement(status: &ClusterStatus, placement: &ClusterPlacement) {
    if let Some(replicas) = placement.replicas
        && (usize::from(replicas) < status.nodes.len() || placement.moves.len() + placement.pending_moves > 0)
    {
        let (shards, state) = (status.shards.len(), progress(placement));
        line(format!("shards: {shards}, replicas of each: {replicas}; {state}"));
    }
    for shard in &placement.stranded_shards {
        line(format!(
            "new shard {shard} has lost its quorum and has no sessions; no further shard is appended until its nodes \
             return, or you run `orchestra cluster recover`"
        ));
    }
    if placement.moves.is_empty() {
        return;
    }
    let rows = placement.moves.iter().map(|of| {
        let sent = format!("{} of {}", HumanBytes(of.sent_bytes), HumanBytes(of.bytes));
        [text(&of.shard), names(status, &of.from), names(status, &of.to), sent, span(of.remaining_seconds)]
    });
    table(&["moving shard", "from", "to", "copied", "time left"], rows);
}

/// Says what is moving, and for how long.
pub(super) fn progress(placement: &ClusterPlacement) -> String {
    match (placement.moves.len(), placement.pending_moves) {
        (0, 0) if placement.settled => "nothing is moving".to_owned(),
        (0, 0) => "not settled, and no move is planned yet".to_owned(),
        (running, pending) => format!(
            "moves: {running} running, {pending} waiting, about {} left",
            span(placement.remaining_seconds)
        ),
    }
}

/// Lists nodes by name, or by id if they are no longer members.
fn names(status: &ClusterStatus, ids: &[u64]) -> String {
    let name = |id: &u64| {
        let node = status.nodes.iter().find(|node| node.id == *id);
        node.map_or_else(|| text(id), |node| text(&node.name))
    };
    let mut names: Vec<_> = ids.iter().map(name).collect();
    names.sort_by_cached_key(|name| (name.len(), name.clone()));
    names.join(", ")
}

/// Unless `all` are wanted, lists only the replicas that need attention.
fn print_replicas(status: &ClusterStatus, replicas: &Replicas, all: bool) {
    if !replicas.nodes_missing.is_empty() {
        line(format!("nodes that do not respond: {}", names(status, &replicas.nodes_missing)));
    }
    let is_shown = |replica: &&ReplicaStatus| {
        all || replica.state.as_deref() == Some("differs")
            || replica.behind.is_some_and(|behind| behind > BEHIND_MAX)
    };
    let rows = replicas.shards.iter().flat_map(|shard| {
        shard.replicas.iter().filter(is_shown).map(move |replica| {
            let compared = match &replica.state {
                None => "not compared".to_owned(),
                Some(state) => format!("{state}, {}", text(&shard.compared.as_ref().map(|last| last.at))),
            };
            let node = names(status, &[replica.node]);
            [text(&shard.shard), node, text(&replica.behind), text(&replica.digest), text(&compared)]
        })
    });
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        line("no replica that responds differs or is far behind; --all lists them");
    } else {
        table(&["shard", "replica", "entries behind", "digest", "compared"], rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_of_shards_are_shortened() {
        assert_eq!(ranges(&[0, 1, 2, 3, 5, 7, 8, 10, 11, 12]), "0-3, 5, 7, 8, 10-12");
    }
}
