//! Scheduled scrubs. Each node reads its own replicas, because the damage that it looks for is that of its own disk.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use api::{
    Text,
    upkeep::{CheckResult, CheckStatus},
};
use consensus::Node;
use ids::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};

use super::{Upkeep, grace, pause, poll_interval};

/// What a node remembers of its scrubs, in its data directory.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// A node that has joined anew has another id, and other replicas.
    node: u64,
    due: Text<Timestamp>,
    last: Option<CheckResult>,
}

/// Reads all rows of this node's replicas at an interval, until the node stops.
pub async fn scrub_on_schedule(
    node: Arc<Node>,
    upkeep: Arc<Upkeep>,
    every: Duration,
    mut stopping: watch::Receiver<bool>,
) {
    tokio::select! {
        () = Box::pin(run(&node, &upkeep, every)) => {}
        _ = stopping.wait_for(|stop| *stop) => {}
    }
}

async fn run(node: &Node, upkeep: &Upkeep, every: Duration) {
    let mut record = load(node, every).await;
    save(node, &record).await;
    let report = |record: &Record, failure: Option<String>| {
        let overdue = node.clock().wall() >= after(record.due.0, grace(every));
        upkeep.update(|status| {
            status.scrub = Some(CheckStatus { last: record.last.clone(), overdue, failure })
        });
    };
    report(&record, None);
    loop {
        sleep(poll_interval(every)).await;
        if node.clock().wall() < record.due.0 {
            continue;
        }
        let mut scrubbing = Box::pin(scrub(node));
        let result = loop {
            tokio::select! {
                result = &mut scrubbing => break result,
                // A scrub that a failing disk holds up becomes overdue.
                () = sleep(poll_interval(every)) => report(&record, None),
            }
        };
        match result {
            Ok(result) => {
                tracing::info!(rows = result.rows, problems = result.problems.len(), "scrubbed the replicas");
                record.due = Text(after(result.at.0, pause(every, !result.problems.is_empty())));
                record.last = Some(result);
                save(node, &record).await;
                report(&record, None);
            }
            Err(failure) => report(&record, Some(failure)),
        }
    }
}

/// The storage paces the reads, and logs what is damaged.
async fn scrub(node: &Node) -> Result<CheckResult, String> {
    let peers = node.peers();
    let reports = peers.scrub(node.identity().node).await.map_err(|error| error.to_string())?;
    let rows = reports.iter().map(|report| report.rows).sum();
    let problems =
        reports.into_iter().filter_map(|report| Some(format!("shard {}: {}", report.shard, report.problem?)));
    Ok(CheckResult { at: Text(node.clock().wall()), backup: None, rows, problems: problems.collect() })
}

fn path(node: &Node) -> PathBuf {
    node.data_directory().join("scrub.json")
}

async fn load(node: &Node, every: Duration) -> Record {
    let file = tokio::fs::read(path(node)).await.unwrap_or_default();
    let (id, now) = (node.identity().node.0, node.clock().wall());
    match serde_json::from_slice::<Record>(&file) {
        // The interval may have been shortened.
        Ok(record) if record.node == id => {
            Record { due: Text(record.due.0.min(after(now, every))), ..record }
        }
        // At a random time, so that nodes which were installed together do not scrub together.
        _ => Record {
            node: id,
            due: Text(after(now, every * rand::random_range(500..=1_000_u32) / 1_000)),
            last: None,
        },
    }
}

async fn save(node: &Node, record: &Record) {
    let (path, staged) = (path(node), path(node).with_extension("new"));
    let saved = async {
        tokio::fs::write(&staged, serde_json::to_vec(record).map_err(io::Error::other)?).await?;
        tokio::fs::rename(&staged, &path).await
    };
    if let Err(error) = saved.await {
        tracing::warn!(%error, path = %path.display(), "cannot record the scrub; a restart forgets its result");
    }
}

fn after(at: Timestamp, span: Duration) -> Timestamp {
    at.plus_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}
