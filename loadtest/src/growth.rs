//! Benchmarks of how a node's processor time grows with the turns, items and parts of a session.

use std::{path::Path, time::Duration};

use anyhow::ensure;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use proto::api;
use sdk::worker::{Failure, Options, Task};
use serde_json::{Value, json};
use testkit::{Loopback, Piece, ScriptedVendor, free_address};
use tokio::task::JoinSet;

use crate::{
    cluster::{BenchCluster, CONFIG},
    cpu,
};

/// An agent whose tool returns its arguments.
const TURNS: &str = "\
name: turns
steps:
  - id: a
    agent:
      role: default
      prompt: '{{ input.count }}'
      cache: false
      turns: 500
      tools: [{name: echo, description: Returns its arguments., task: {queue: q}}]
";
/// A map whose step names the input that also has the items.
const ITEMS: &str = "\
name: items
steps:
  - {id: a, map: {items: input.items, parallel: 32, steps: [{id: b, value: input.count}]}}
";
const PARTS: &str = "name: resumed\nsteps: [{id: a, task: {queue: resumed, input: input.count}}]\n";
/// Each workflow, and the size of its small sessions.
const CASES: [(&str, usize); 3] = [("turns", 30), ("items", 500), ("resumed", 30)];
const FACTOR: u8 = 10;
const PART_BYTES: usize = 20_000;

/// A model that calls the tool as often as its prompt says.
fn answer(request: &Value) -> BoxStream<'static, Piece> {
    let messages = || request["messages"].as_array().into_iter().flatten();
    let turns = messages().find_map(|message| message["content"].as_str()?.parse::<usize>().ok());
    let number = messages().filter(|message| message["role"] == "tool").count();
    let pieces = match turns {
        Some(turns) if number < turns => vec![Piece::Call { number, tool: "echo", arguments: json!({}) }],
        Some(_) => vec![Piece::Text("done".to_owned()), Piece::End],
        // Fails the session, which would otherwise be cheap at any size.
        None => Vec::new(),
    };
    stream::iter(pieces).boxed()
}

/// A handler that waits after each part, so it is resumed as often as it has results.
async fn save_parts(task: Task) -> Result<Value, Failure> {
    for part in 0..task.input.as_u64().unwrap_or_default() {
        let name = format!("part-{part}");
        Box::pin(task.run(&name, || async { Ok("x".repeat(PART_BYTES)) })).await?;
        Box::pin(task.sleep(Duration::from_millis(1))).await?;
    }
    Ok(Value::Null)
}

/// The cost of ten times the turns, items and parts, relative to that of a small session.
pub(crate) async fn ratios(directory: &Path) -> anyhow::Result<[f64; 3]> {
    let vendor = ScriptedVendor::start(free_address()?, answer).await?;
    let config = format!("{CONFIG}{}", vendor.config());
    let node = BenchCluster::start_with(Box::new(Loopback), directory, 1, &config).await?;
    for source in [TURNS, ITEMS, PARTS] {
        node.apply(source).await?;
    }
    let (endpoints, queues) = (vec![node.cluster.grpc_url(0)], vec!["resumed".to_owned()]);
    let options = Options { endpoints, name: "resumed".into(), queues, capacity: 1, ca: None, token: None };
    let _worker = JoinSet::from_iter([sdk::worker::run(options, save_parts, std::future::pending())]);
    let mut ratios = [0.0; 3];
    for (ratio, (workflow, count)) in ratios.iter_mut().zip(CASES) {
        // Not counted: connections and caches are cold.
        cost(&node, workflow, count, 1).await?;
        // Ten small sessions, because one takes only a few ticks of the clock.
        let small = cost(&node, workflow, count, FACTOR).await? / f64::from(FACTOR);
        *ratio = cost(&node, workflow, count * usize::from(FACTOR), 1).await? / small;
    }
    Ok(ratios)
}

/// Seconds of processor time that a node and its evaluators use for some sessions.
async fn cost(node: &BenchCluster, workflow: &str, count: usize, sessions: u8) -> anyhow::Result<f64> {
    let items: Vec<String> = (0..count).map(|item| format!("document-{item:05}")).collect();
    let request = api::StartSessionRequest {
        workflow: workflow.into(),
        input_json: json!({"count": count, "items": items}).to_string(),
        wait_ms: 25_000,
        ..Default::default()
    };
    let before = cpu::family_seconds(node.pid()?)?;
    for _ in 0..sessions {
        let status = node.start_session(0, request.clone()).await?.status;
        ensure!(status == "completed", "a session of {workflow} with {count} is {status}");
    }
    Ok(cpu::family_seconds(node.pid()?)? - before)
}
