//! What a forced takeover has cost, in time and in sessions.

use std::{ops::Range, path::Path};

use serde_json::{Value, json};
use testkit::{positions, wait_until};

use super::support::{Client, find, pick};
use crate::{
    fixture::TIMEOUT,
    standby::{Pair, promote, start_sessions, status, until_equal},
};

/// Lets the owner tick and start sessions while its standby is down, and forces that to take over. Returns once the
/// former owner has reported its loss, with the report of the new one.
async fn take_over(directory: &Path, lost: Range<usize>) -> (Pair, Value) {
    let mut pair = Pair::start(directory, 1, 1).await;
    pair.standby.kill(0).unwrap();
    let first_position = async || positions(&status(&pair.owner).await)?.first().copied();
    let shared = first_position().await;
    let has_ticked = async || (first_position().await > shared).then_some(());
    wait_until("a tick", TIMEOUT, has_ticked).await.unwrap();
    start_sessions(&pair.owner, lost).await;
    pair.owner.kill(0).unwrap();
    pair.standby.restart(0).await.unwrap();
    assert_eq!(promote(&pair.standby, true).await.0, 200);

    let (client, path) = (Client::new(pair.standby.url(0)), "/v1/sla?window=1h");
    let report = client.until(path, |report| report["takeovers"][0].is_object()).await;
    assert_eq!(report["takeovers"][0]["lost_sessions"], Value::Null, "only the former owner knows them");
    pair.owner.spawn(0).unwrap();
    let report = client.until(path, |report| report["takeovers"][0]["lost_sessions"].is_u64()).await;
    (pair, report)
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_that_a_takeover_has_lost_breach_data_persistence() {
    let temp = tempfile::tempdir().unwrap();
    let (_pair, report) = Box::pin(take_over(temp.path(), 30..34)).await;
    assert_eq!(report["takeovers"][0]["lost_sessions"], 4, "{report}");
    let persistence = find(&report["objectives"], "name", "data persistence");
    assert_eq!(pick(persistence, &["state", "failed"]), json!(["breached", 4]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_owner_that_has_lost_only_ticks_follows_again_by_itself() {
    let temp = tempfile::tempdir().unwrap();
    let (pair, report) = Box::pin(take_over(temp.path(), 30..30)).await;
    assert_eq!(report["takeovers"][0]["lost_sessions"], 0, "{report}");
    let follows = wait_until("the former owner to follow", TIMEOUT, async || {
        let activity = reqwest::get(format!("{}/health/active", pair.owner.url(0))).await.ok()?;
        activity.json::<Value>().await.ok().filter(|activity| activity["state"] == "following")
    });
    let activity = follows.await.unwrap_or_else(|error| panic!("{error}\n{}", pair.owner.log_tails()));
    assert_eq!(activity["has_orphans"], false, "{activity}");
    until_equal(&pair.standby, &pair.owner).await;
}
