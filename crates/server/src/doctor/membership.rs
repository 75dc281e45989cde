//! A node as a member of its cluster: quorum, replicas, clock, and the way to every other node.

use std::time::Duration;

use api::{cluster::ClusterMember, doctor::Finding};
use bytes::Bytes;
use consensus::{Node, Status, has_quorum};
use futures_util::future::join_all;
use gateway::Gateway;
use ids::NodeId;
use telemetry::doctor::CHECK_TIMEOUT;
use tokio::time::{Instant, sleep, timeout_at};

use super::services::connect;

/// Pause before a check tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Number of round trips of which the fastest counts, because a busy machine delays single ones.
const ROUND_TRIPS: usize = 3;
/// From this offset on, a node uses the time of the others instead of its own.
const CLOCK_WARNING_MS: u64 = 500;
/// An offset that no delay of a comparison explains.
const CLOCK_FAILURE_MS: u64 = 5_000;

pub(super) async fn check(gateway: &Gateway) -> Vec<Finding> {
    let (node, members) = (&*gateway.node, gateway.cluster.describe().nodes);
    let links: Vec<_> =
        members.iter().filter(|member| !member.this).map(|member| check_link(node, member)).collect();
    let (quorum, links) = tokio::join!(check_quorum(node), join_all(links));
    let status = node.status();
    let mut findings = vec![quorum, check_clock(status.clock_offset_ms, members.len())];
    let votes = node.groups().values().filter(|group| group.voters().contains(&group.node())).count();
    findings.extend(check_status(status, votes));
    findings.extend(links.into_iter().flatten());
    findings
}

/// Waits out an election or a transfer of leadership, which healthy clusters have too.
async fn check_quorum(node: &Node) -> Finding {
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let mut lacking: Vec<_> = node.groups().keys().copied().collect();
    loop {
        let ages = node.quorum_ages();
        lacking.retain(|shard| !has_quorum(ages.get(shard).copied().flatten()));
        if lacking.is_empty() {
            return Finding::ok("quorum", format!("all {} shards have a leader with a quorum", ages.len()));
        }
        if deadline <= Instant::now() {
            let shards: Vec<_> = lacking.iter().map(ToString::to_string).collect();
            let detail = format!("it knows no leader with a quorum for shards {}", shards.join(", "));
            return Finding::failed("quorum", detail, "start the nodes that are down, or repair the network");
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn check_clock(offset_ms: Option<i64>, members: usize) -> Finding {
    let Some(offset_ms) = offset_ms else {
        return match members {
            0 | 1 => Finding::ok("clock", "there is no other to compare it with"),
            _ => Finding::skipped("clock", "no majority of the nodes has agreed on the time"),
        };
    };
    let (distance, side) = (offset_ms.unsigned_abs(), if offset_ms < 0 { "ahead of" } else { "behind" });
    let (detail, remedy) =
        (format!("{distance} ms {side} the majority"), "set the clock, and keep it set with NTP");
    if distance > CLOCK_FAILURE_MS {
        Finding::failed("clock", detail, remedy)
    } else if distance > CLOCK_WARNING_MS {
        Finding::warning("clock", detail, remedy)
    } else {
        Finding::ok("clock", detail)
    }
}

/// `votes` is the number of shards in which the node is a voter.
fn check_status(status: Status, votes: usize) -> Vec<Finding> {
    let replace = "read the node's log, and replace the node with `orchestra cluster replace`";
    let repair = "wait if it is being repaired; otherwise, replace the node with `orchestra cluster replace`";
    let mut findings: Vec<_> =
        status.broken.into_values().map(|reason| Finding::failed("replica", reason, repair)).collect();
    if let Some(reason) = status.join_failure {
        findings.push(Finding::failed("join", reason, "remove the cause; the node keeps trying"));
    }
    findings.push(match status.writes_stopped {
        Some(reason) => Finding::failed(
            "writes",
            reason,
            "delete sessions, or remove the cause; the node resumes by itself",
        ),
        None => Finding::ok("writes", "accepted"),
    });
    findings.push(match status.refused {
        Some(reason) => Finding::failed("membership", reason, replace),
        None if status.draining => Finding::warning(
            "membership",
            "it is drained, and leads no shard",
            "run `orchestra cluster drain --undo` with the node's own --url",
        ),
        None if status.joining => {
            Finding::warning("membership", "it has not finished joining", "wait until it has caught up")
        }
        None if votes >= status.shards.len() => Finding::ok("membership", "a voter of every shard"),
        None => Finding::ok("membership", format!("a voter of {votes} of {} shards", status.shards.len())),
    });
    findings
}

/// Checks all three ports of another node.
async fn check_link(node: &Node, member: &ClusterMember) -> Vec<Finding> {
    let (round_trip, http, grpc) =
        tokio::join!(round_trip(node, NodeId(member.id)), connect(&member.http), connect(&member.grpc));
    let Some(round_trip) = round_trip else {
        let remedy = "if that node runs, check the firewall, and that each certificate names its node's host";
        return vec![
            Finding::failed("link to", format!("no response from {}", member.peer), remedy)
                .about(&member.name),
        ];
    };
    let mut findings = vec![Finding::ok("link to", format!("round trip {round_trip:.1?}"))];
    if round_trip * 3 > node.heartbeat() {
        let detail = format!("{round_trip:.1?}, with a heartbeat of {:?}", node.heartbeat());
        let remedy = "set node.heartbeat_ms on all nodes to at least three times the longest round trip";
        findings.push(Finding::warning("round trip to", detail, remedy));
    }
    // Nodes need only the peer port of each other, so a firewall may close the others on purpose.
    for (check, result) in [("HTTP port of", http), ("gRPC port of", grpc)] {
        if let Err(error) = result {
            let remedy = "make sure that clients reach this address: check node.advertise and the firewall";
            findings.push(Finding::warning(check, error, remedy));
        }
    }
    findings.into_iter().map(|finding| finding.about(&member.name)).collect()
}

/// Takes the connection that replication uses, so an answer also proves that both accept each other's certificate.
async fn round_trip(node: &Node, other: NodeId) -> Option<Duration> {
    let (peers, deadline, mut times) = (node.peers(), Instant::now() + CHECK_TIMEOUT, Vec::new());
    while times.len() < ROUND_TRIPS && Instant::now() < deadline {
        let began = Instant::now();
        // Every release answers an empty request without doing anything.
        match timeout_at(deadline, peers.ask(other, Bytes::new(), CHECK_TIMEOUT)).await {
            Ok(Ok(_)) => times.push(began.elapsed()),
            Ok(Err(_)) => sleep(RETRY_PAUSE).await,
            Err(_) => break,
        }
    }
    times.into_iter().min()
}
