//! Names that have one home, whichever router is asked: a schedule, a lock and a namespace of memory.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use ids::Timestamp;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{load::Load, starts, wait::until};
use crate::launcher::NAMES;

/// What the clients count.
pub(super) const KINDS: [&str; 2] = ["locked sessions", "records recalled"];
const SCHEDULE: &str = "/v1/schedules/tick";
/// The key of the record that all standbys have before the first fault.
const FIRST_RECORD: &str = "first";
/// Pause of a client between two sessions.
const PACE: Duration = Duration::from_millis(200);

/// Applies the workflows, writes the first record, and sets the schedule at two routers outside its home.
pub(super) async fn set_up(load: &Load) -> anyhow::Result<()> {
    let tick = json!({"id": "one", "value": "1"});
    let recall = json!({"id": "record", "memory": {"namespace": "world", "read": "{{ input.key }}"}});
    for (name, step) in [("tick", tick), ("recall", recall)] {
        load.post(0, "/v1/workflows", &json!({"name": name, "durability": "geo", "steps": [step]})).await?;
    }
    for router in [1, 2] {
        let schedule = json!({"cron": "*/2 * * * * *", "workflow": "tick", "overlap": true});
        load.put(router, SCHEDULE, &schedule).await?;
    }
    remember(load, 1, FIRST_RECORD).await
}

/// Waits until the schedule starts a further session.
pub(super) async fn until_next_slot(load: &Load, router: usize) -> anyhow::Result<()> {
    let before = load.get(router, SCHEDULE).await?["started"].as_u64();
    until("the schedule to start a session", async || {
        let schedule = load.get(router, SCHEDULE).await?;
        anyhow::ensure!(schedule["started"].as_u64() > before, "{schedule}");
        Ok(())
    })
    .await
}

/// Checks that no slot has started two sessions, in whichever regions.
pub(super) async fn judge_schedule(load: &Load) -> anyhow::Result<()> {
    let (mut slots, mut cursor) = (BTreeMap::new(), String::new());
    loop {
        let page = load.get(0, &format!("/v1/sessions?workflow=tick&limit=500{cursor}")).await?;
        anyhow::ensure!(page["missing_regions"][0].is_null(), "a list lacks {}", page["missing_regions"]);
        for session in page["sessions"].as_array().into_iter().flatten() {
            let (slot, id) = (session["labels"]["slot"].to_string(), &session["id"]);
            if let Some(other) = slots.insert(slot.clone(), id.clone()) {
                anyhow::bail!("the slot {slot} has started both {other} and {id}");
            }
            load.record("slots");
        }
        let Some(next) = page["next_cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    anyhow::ensure!(!slots.is_empty(), "no session of the schedule is listed");
    Ok(())
}

/// Lets a client at each router compete for one lock until the load stops, and checks that no sessions overlapped.
pub(super) async fn use_lock(load: &Load) -> anyhow::Result<()> {
    let mut spans = try_join_all((0..NAMES.len()).map(|router| compete(load, router))).await?.concat();
    spans.sort();
    for ((_, end, first), (begin, _, second)) in spans.iter().zip(spans.iter().skip(1)) {
        anyhow::ensure!(end <= begin, "{second} began at {begin}, but {first} held the lock until {end}");
    }
    Ok(())
}

/// Returns the begin, the end and the id of each session.
async fn compete(load: &Load, router: usize) -> anyhow::Result<Vec<(Timestamp, Timestamp, String)>> {
    let (body, mut spans) = (json!({"workflow": starts::WORKFLOW, "lock_key": "only"}), Vec::new());
    while !load.has_stopped.get() {
        let id = load.start(router, None, &format!("locked-{router}-{}", spans.len()), &body).await?;
        let session = load.until_completed(router, &id).await?;
        let time = |time: &Value| {
            let parsed = time.as_str().and_then(Timestamp::parse);
            parsed.with_context(|| format!("a time is missing in {session}"))
        };
        spans.push((time(&session["steps"][0]["started_at"])?, time(&session["ended_at"])?, id));
        load.record(KINDS[0]);
        sleep(PACE).await;
    }
    Ok(spans)
}

/// Writes records through one router after another, and reads each with a session that is started at another one.
pub(super) async fn use_memory(load: &Load) -> anyhow::Result<()> {
    for number in (0_usize..).take_while(|_| !load.has_stopped.get()) {
        let (key, phase) = (format!("record-{number}"), load.loss_phase.get());
        remember(load, number, &key).await?;
        let is_found = recall(load, number + 1, &key, &key).await?;
        // A write is acknowledged before another region has it, so a loss may take it along.
        let is_safe = phase.is_multiple_of(2) && phase == load.loss_phase.get();
        anyhow::ensure!(is_found || !is_safe, "a session has not found the record {key}");
        let is_kept = recall(load, number + 2, &format!("first-{number}"), FIRST_RECORD).await?;
        anyhow::ensure!(is_kept, "a session has not found the record that was written before all faults");
        if is_safe {
            load.record(KINDS[1]);
        }
        sleep(PACE).await;
    }
    Ok(())
}

async fn remember(load: &Load, router: usize, key: &str) -> anyhow::Result<()> {
    let body = json!({"records": [{"key": key, "content": key}]});
    load.post(router, "/v1/memory/world/records", &body).await.map(drop)
}

/// Whether a session under the idempotency key `key` finds a record.
async fn recall(load: &Load, router: usize, key: &str, record: &str) -> anyhow::Result<bool> {
    let id = load.start(router, None, key, &json!({"workflow": "recall", "input": {"key": record}})).await?;
    Ok(load.until_completed(router, &id).await?["output"]["content"] == record)
}
