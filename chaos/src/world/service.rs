//! What every region has to do for its clients, whatever has happened before.

use anyhow::ensure;
use futures_util::future::try_join_all;
use serde_json::json;

use super::{
    call::{Call, text},
    clients::{WORKFLOW, message},
    load::{Load, region_of},
    wait::until,
};
use crate::launcher::NAMES;

fn unique() -> String {
    format!("check-{:016x}", rand::random::<u64>())
}

/// Checks that every region has a worker, and runs this version of the workflow.
pub(super) async fn check_version(load: &Load, version: u32) -> anyhow::Result<()> {
    let check = async |region: usize| {
        let start = Call::start(&unique(), json!({"workflow": WORKFLOW})).region(region);
        let ran = load.complete(region + 1, start).await?["output"].take();
        ensure!(
            ran == version,
            "{} has run version {ran} of the workflow instead of {version}",
            NAMES[region]
        );
        anyhow::Ok(())
    };
    try_join_all((0..NAMES.len()).map(&check)).await.map(drop)
}

/// Waits until the router of a region that owns its own sessions keeps these in that region: one without a key, and the
/// first ones of a caller's key, a lock, a conversation and a namespace. A router that has doubts about its region
/// prefers another one, so a single attempt would prove nothing.
pub(super) async fn until_nearby(load: &Load, region: usize) -> anyhow::Result<()> {
    until(&format!("new names to live in {}", NAMES[region]), async || {
        let name = unique();
        let plain = json!({"workflow": WORKFLOW});
        let mut starts = vec![Call::post("/v1/sessions", plain.clone())];
        if load.is_finalized.get() {
            let recall = json!([{"id": "note", "memory": {"namespace": name, "write": "Prefers email."}}]);
            starts.extend([
                Call::start(&name, plain),
                Call::start_near(region, &unique(), json!({"workflow": WORKFLOW, "lock_key": unique()})),
                Call::start_near(region, &unique(), json!({"workflow": {"name": "note", "steps": recall}})),
                message(region, &name, &unique()),
            ]);
        }
        let started = starts.iter().map(async |start| {
            let id = text(&load.attempt(region, start).await?.ok()?, "/id")?;
            ensure!(region_of(&id)? == region, "{start} has started {id} in another region");
            anyhow::Ok(())
        });
        try_join_all(started).await.map(drop)
    })
    .await
}
