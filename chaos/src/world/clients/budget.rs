//! A tenant's budget holds for all regions together, and they can use it up. It is raised each time that they have.

use std::collections::BTreeSet;

use anyhow::ensure;
use futures_util::future::try_join_all;
use serde_json::json;

use crate::{
    launcher::NAMES,
    world::{
        call::Call,
        hosts::SHOP,
        load::Load,
        vendor::{TOKENS_PER_CALL, VendorLog},
    },
};

pub(super) const KIND: &str = "calls within the budget";
/// The calls that each raise pays for.
const RAISE: usize = 9;
/// Each region may exceed the budget by one call.
const SLACK: usize = NAMES.len();
const PROMPT: &str = "spend ";

pub(super) async fn spend(load: &Load, vendor: &VendorLog) -> anyhow::Result<()> {
    let (mut allowed, mut is_used_up) = (0, true);
    for round in load.rounds() {
        if is_used_up {
            allowed += RAISE;
            let budget = json!({"tokens": allowed as u64 * TOKENS_PER_CALL, "on_exceeded": "stop"});
            load.must(round, &Call::put(&format!("/v1/budgets/{SHOP}"), budget)).await?;
        }
        load.pause().await;
        // The previous release counts by region. What it has counted in two rounds must not be spent again.
        while round >= 2 && !load.is_finalized.get() && !load.has_stopped.get() {
            load.pause().await;
        }
        let answered = try_join_all((0..NAMES.len()).map(|region| call_model(load, region, round))).await?;
        // A call that was in flight when its region was lost is repeated, and may not have been counted.
        let calls = vendor.after(PROMPT);
        let sessions = calls.iter().collect::<BTreeSet<_>>().len();
        ensure!(sessions <= allowed + SLACK, "a budget for {allowed} calls has paid for {sessions}");
        // A budget that is refused too early is never raised, so this client then has no further success.
        is_used_up = !answered.contains(&true) && calls.len() + SLACK >= allowed;
    }
    Ok(())
}

/// Runs a session with one call in a region. Returns whether the budget has allowed that.
async fn call_model(load: &Load, region: usize, round: usize) -> anyhow::Result<bool> {
    let (token, key) = (&load.access.shop_token, format!("spend-{region}-{round}"));
    let step =
        json!({"id": "ask", "agent": {"role": "default", "prompt": format!("{PROMPT}{{{{ input }}}}")}});
    let start = Call::start(&key, json!({"workflow": {"name": "spend", "steps": [step]}, "input": key}));
    let id = load.start(region, &start.region(region).token(token).waiting()).await?;
    let session = load.until_ended(region, &Call::session(&id).token(token)).await?;
    let is_answered = session["status"] == "completed";
    ensure!(is_answered || session["error"]["class"] == "limit", "{id} has failed: {session}");
    load.record(if is_answered { KIND } else { "calls refused by the budget" });
    Ok(is_answered)
}
