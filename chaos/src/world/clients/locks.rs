//! A lock has one holder, whichever router is asked. That goes for the locks of sessions, and for the leases of
//! `orchestra lock`, whose fencing tokens only grow.

use std::cell::Cell;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use ids::Timestamp;
use serde_json::{Value, json};

use super::starts::WORKFLOW;
use crate::{
    launcher::NAMES,
    world::{
        call::{Call, text},
        load::Load,
        promises::{Expected, Promises},
    },
};

pub(super) const SESSIONS: &str = "locked sessions";
pub(super) const LEASES: &str = "leases";
/// The lock of both kinds that is held for the whole run.
const HELD: &str = "held";
/// The lock of both kinds that the clients compete for.
const CONTESTED: &str = "contested";

/// Takes a lease that is free, with the request of `orchestra lock`. It never expires.
fn take_lease(name: &str, holder: &str) -> Call {
    Call::post(
        "/v1/memory/locks/records",
        json!({"records": [{"key": name, "content": holder, "if_version": 0}]}),
    )
}

fn lease_path(name: &str) -> String {
    format!("/v1/memory/locks/record?key={name}")
}

/// Takes the locks that are held for the whole run. Returns the session that has one of them.
pub(super) async fn hold(load: &Load, promises: &Promises<'_>) -> anyhow::Result<String> {
    load.ask(1, &take_lease(HELD, "first")).await?;
    promises
        .add(2, "a lease", Call::get(&lease_path(HELD)), Expected::Field("/content", "first".into()))
        .await?;
    let workflow = json!({"name": "holder", "steps": [{"id": "wait", "wait": {"signal": "release"}}]});
    load.start(2, &Call::start_near(2, HELD, json!({"workflow": workflow, "lock_key": HELD}))).await
}

/// Checks that no region grants those locks, and that the session passes its lock on when it ends.
pub(super) async fn release(load: &Load, holder: &str) -> anyhow::Result<()> {
    for region in 0..NAMES.len() {
        let start = json!({"workflow": WORKFLOW, "lock_key": HELD, "if_locked": "refuse"});
        let refused = load.ask(region, &Call::start_near(region, "rival", start)).await?;
        ensure!(refused.body["code"] == "locked", "{holder} holds a lock, but {refused}");
        let refused = load.ask(region, &take_lease(HELD, "rival")).await?;
        ensure!(refused.body["code"] == "conflict", "a lease is held, but {refused}");
    }
    let next =
        load.start(0, &Call::start_near(0, "next", json!({"workflow": WORKFLOW, "lock_key": HELD}))).await?;
    let signal = Call::post(&format!("/v1/sessions/{holder}/signal"), json!({"name": "release"}));
    load.must(1, &signal.key("release")).await?;
    load.until_completed(0, &next).await.map(drop)
}

/// Lets a client in each region compete for a lease, and checks its holders by what the clients themselves know.
pub(super) async fn compete_with_leases(load: &Load) -> anyhow::Result<()> {
    let (holder, last_token, read) = (Cell::new(None), Cell::new(0), Call::get(&lease_path(CONTESTED)));
    let compete = async |region: usize| {
        let name = NAMES[region];
        for _ in load.rounds() {
            load.pause().await;
            let taken = load.ask(region, &take_lease(CONTESTED, name)).await?;
            ensure!(taken.is_success() || taken.body["code"] == "conflict", "{taken}");
            // After a conflict, an earlier attempt of this client may have the lease.
            let found = load.ask(region, &read).await?;
            if found.body["content"] != name {
                ensure!(!taken.is_success(), "{name} was granted a lease, but {found}");
                continue;
            }
            let token = found.body["version"].as_u64().with_context(|| found.to_string())?;
            let (other, last) = (holder.replace(Some(name)), last_token.replace(token));
            ensure!(other.is_none(), "{name} and {other:?} hold a lease at once");
            ensure!(token > last, "{name} has got the fencing token {token} after {last}");
            load.pause().await;
            let kept = load.ask(region + 1, &read).await?;
            ensure!(kept.body["version"] == token, "{name} holds a lease with the token {token}, but {kept}");
            holder.set(None);
            let release = Call::delete(&format!("{}&if_version={token}", lease_path(CONTESTED)));
            // A repeated release finds the lease free, or with its next holder.
            let released = load.ask(region, &release).await?;
            ensure!(released.is_success() || [404, 409].contains(&released.status), "{released}");
            load.record(LEASES);
        }
        anyhow::Ok(())
    };
    try_join_all((0..NAMES.len()).map(&compete)).await.map(drop)
}

/// Lets a client in each region start sessions with one lock, and checks that none of them overlapped.
pub(super) async fn compete_with_sessions(load: &Load) -> anyhow::Result<()> {
    let mut spans = try_join_all((0..NAMES.len()).map(|region| run_locked(load, region))).await?.concat();
    spans.sort();
    for ((_, end, first), (begin, _, second)) in spans.iter().zip(spans.iter().skip(1)) {
        ensure!(end <= begin, "{second} began at {begin}, but {first} held the lock until {end}");
    }
    Ok(())
}

/// Returns the begin, the end and the id of each session.
async fn run_locked(load: &Load, region: usize) -> anyhow::Result<Vec<(Timestamp, Timestamp, String)>> {
    let mut spans = Vec::new();
    for round in load.rounds() {
        let start = json!({"workflow": WORKFLOW, "lock_key": CONTESTED});
        let session =
            load.complete(region, Call::start_near(region, &format!("locked-{round}"), start)).await?;
        let time = |time: &Value| {
            let parsed = time.as_str().and_then(Timestamp::parse);
            parsed.with_context(|| format!("a time is missing in {session}"))
        };
        spans.push((
            time(&session["steps"][0]["started_at"])?,
            time(&session["ended_at"])?,
            text(&session, "/id")?,
        ));
        load.record(SESSIONS);
        load.pause().await;
    }
    Ok(spans)
}
