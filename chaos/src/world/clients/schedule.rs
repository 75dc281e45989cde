//! A schedule goes on through all faults, and starts one session for each slot.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde_json::{Value, json};

use crate::world::{call::Call, load::Load, wait::until};

const PATH: &str = "/v1/schedules/tick";

pub(super) fn workflow() -> Value {
    json!({"name": "tick", "steps": [{"id": "one", "value": "1"}]})
}

/// Sets the schedule at two routers.
pub(super) async fn set_up(load: &Load) -> anyhow::Result<()> {
    let set = Call::put(PATH, json!({"cron": "*/2 * * * * *", "workflow": "tick", "overlap": true}));
    load.must(1, &set).await?;
    load.must(2, &set).await.map(drop)
}

/// Waits until the schedule starts a further session.
pub(super) async fn until_next_slot(load: &Load) -> anyhow::Result<()> {
    let before = load.get(0, PATH).await?["started"].as_u64();
    until("the schedule to start a session", async || {
        let schedule = load.get(0, PATH).await?;
        ensure!(schedule["started"].as_u64() > before, "{schedule}");
        Ok(())
    })
    .await
}

/// Checks that no slot has started two sessions, in whichever regions.
pub(super) async fn judge(load: &Load) -> anyhow::Result<()> {
    let (mut slots, mut cursor) = (BTreeMap::new(), String::new());
    loop {
        let page = until("a list from all regions", async || {
            let page = load.get(0, &format!("/v1/sessions?workflow=tick&limit=500{cursor}")).await?;
            ensure!(page["missing_regions"][0].is_null(), "it lacks {}", page["missing_regions"]);
            Ok(page)
        })
        .await?;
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
    ensure!(!slots.is_empty(), "no session of the schedule is listed");
    Ok(())
}
