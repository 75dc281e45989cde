//! The command `chaos events`: a session with a long history is exported, and imported into another cluster.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use testkit::Cluster;
use tokio::time::Instant;

use super::copies;
use crate::{Verdict, api::Api, scratch};

/// The inner map has this many items of [`STEPS`] steps, each with one event.
const ITEMS: u64 = 100;
const STEPS: u64 = 10;
const TIMEOUT: Duration = Duration::from_hours(1);

/// The arguments of the command.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Minimum number of events of the session.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=10_000_000), default_value_t = 1_000_000)]
    pub events: u64,
}

/// Runs the session and its copy on loopback, with their data in the system's temporary directory.
///
/// # Errors
///
/// That directory cannot be written.
pub async fn run(options: Options) -> anyhow::Result<Verdict> {
    let (temp, mut verdict) = (scratch::directory("events")?, Verdict::default());
    let checked = Box::pin(check(temp.path(), options.events, &mut verdict.lines)).await;
    verdict.record_error(checked);
    Ok(scratch::keep_if_failed(verdict, temp))
}

fn start_request(events: u64) -> Value {
    let steps: Vec<Value> =
        (0..STEPS).map(|step| json!({"id": format!("s{step}"), "value": "item"})).collect();
    let inner = json!({"id": "inner", "map": {"items": "input.inner", "parallel": ITEMS, "steps": steps}});
    let outer = json!({"id": "outer", "map": {"items": "input.outer", "parallel": 4, "steps": [inner]}});
    let list = |count: u64| (0..count).collect::<Vec<_>>();
    json!({
        "workflow": {"name": "long", "steps": [outer, {"id": "last", "value": "'done'"}]},
        "input": {"outer": list(events.div_ceil(ITEMS * STEPS)), "inner": list(ITEMS)},
    })
}

async fn check(directory: &Path, events_min: u64, lines: &mut Vec<String>) -> anyhow::Result<()> {
    let here = Cluster::start(&directory.join("here"), 1, "").await?;
    let there = Cluster::start(&directory.join("there"), 1, "").await?;
    let (original, copy, mut began) = (copies::api(&here, 0)?, copies::api(&there, 0)?, Instant::now());
    let mut record = |what: String| {
        lines.push(format!("{what} in {:.1} s", began.elapsed().as_secs_f64()));
        began = Instant::now();
    };
    let started = original.post("/v1/sessions", &start_request(events_min)).await?;
    let id = started["id"].as_str().context("the response has no id")?;
    let events = copies::until_completed(&original, id, TIMEOUT).await?;
    ensure!(events >= events_min, "the session has only {events} events");
    record(format!("{events} events written"));

    let file = directory.join("export.jsonl");
    let bytes = copies::export(&here, id, &file).await?;
    record(format!("{} KiB exported", bytes >> 10));
    let imported = copies::import(&there, &file).await?;
    record("imported".to_owned());
    compare((&original, id), (&copy, &imported), events).await?;
    record("all events compared".to_owned());
    Ok(())
}

/// Checks that the copy begins with the events of the original, and has an intact hash chain.
async fn compare(original: (&Api, &str), copy: (&Api, &str), events: u64) -> anyhow::Result<()> {
    let mut next = 0;
    while next < events {
        let (expected, found) = tokio::try_join!(page(original, next), page(copy, next))?;
        for (expected, found) in expected.iter().zip(&found) {
            let is_same = ["seq", "type", "step", "data"].iter().all(|field| expected[field] == found[field]);
            ensure!(is_same, "the copy has {found} instead of {expected}");
            next += 1;
        }
    }
    let (api, id) = copy;
    let audit = api.get(&format!("/v1/sessions/{id}/audit")).await?;
    ensure!(audit["intact"] == true, "the copy has a broken hash chain: {audit}");
    Ok(())
}

async fn page((api, id): (&Api, &str), from: u64) -> anyhow::Result<Vec<Value>> {
    let page = api.get(&format!("/v1/sessions/{id}/events?from={from}")).await?;
    let events = page["events"].as_array().filter(|events| !events.is_empty());
    events.cloned().with_context(|| format!("{id} lacks event {from}"))
}
