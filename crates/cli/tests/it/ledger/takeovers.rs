//! What a forced takeover has cost, in time and in sessions, and the calls that only the former owner had.

use std::{ops::Range, path::Path};

use machine::{
    Command,
    ledger::{LedgerUpdate, SALVAGED_MAX},
};
use proto::peer::{FollowRequest, SalvageRequest, partner_service_client::PartnerServiceClient};
use providers::simulated;
use serde_json::{Value, json};
use testkit::{Cluster, positions, wait_until};
use tonic::Code;

use super::support::{CALL, Client, Vendor, asks, find, pick};
use crate::{
    fixture::{Fixture, TIMEOUT, any_port},
    standby::{Pair, promote, start_sessions, status, until_equal},
};

/// Lets the owner tick and start sessions while its standby is down, and forces that to take over. Returns once the
/// former owner has reported its loss, with the report of the new one.
async fn take_over(directory: &Path, lost: Range<usize>) -> (Pair, Value) {
    let mut pair = Pair::start(directory, 1, 1).await;
    // A session that is still on its way to its wait would be lost too.
    for id in &pair.sessions {
        Client::new(pair.owner.url(0)).until_status(id, "waiting").await;
    }
    until_equal(&pair.owner, &pair.standby).await;
    pair.standby.kill(0).unwrap();
    let first_position = async || positions(&status(&pair.owner).await)?.first().copied();
    let shared = wait_until("a position", TIMEOUT, &first_position).await.unwrap();
    let has_ticked = async || (first_position().await? > shared).then_some(());
    wait_until("a tick", TIMEOUT, has_ticked).await.unwrap();
    start_sessions(&pair.owner, lost).await;
    let report = replace_owner(&mut pair).await;
    (pair, report)
}

/// Forces the standby, which is down, to take over. Returns its report once the former owner has reported its loss.
async fn replace_owner(pair: &mut Pair) -> Value {
    pair.owner.kill(0).unwrap();
    pair.standby.restart(0).await.unwrap();
    assert_eq!(promote(&pair.standby, true).await.0, 200);

    let (client, path) = (Client::new(pair.standby.url(0)), "/v1/sla?window=1h");
    let report = client.until(path, |report| report["takeovers"][0].is_object()).await;
    assert_eq!(report["takeovers"][0]["lost_sessions"], Value::Null, "only the former owner knows them");
    pair.owner.spawn(0).unwrap();
    client.until(path, |report| report["takeovers"][0]["lost_sessions"].is_u64()).await
}

/// Waits until a former owner follows the new one. Returns its activity.
async fn until_following(cluster: &Cluster) -> Value {
    let follows = wait_until("the former owner to follow", TIMEOUT, async || {
        let activity = reqwest::get(format!("{}/health/active", cluster.url(0))).await.ok()?;
        activity.json::<Value>().await.ok().filter(|activity| activity["state"] == "following")
    });
    follows.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()))
}

/// Checks the number and the cost of all calls in the report, in their rows and in the tenant's budget.
async fn check_bill(cluster: &Cluster, calls: usize, cost: u64) {
    let client = Client::new(cluster.url(0));
    let report = client.get("/v1/sla/cost?window=1h").await;
    assert_eq!(pick(&report["total"], &["calls", "cost_microusd"]), json!([calls, cost]));
    let rows = client.get("/v1/sla/calls?window=1h&limit=1000").await;
    assert_eq!(rows["calls"].as_array().unwrap().len(), calls);
    assert_eq!(client.get("/v1/budgets").await["budgets"][0]["spent"]["cost_microusd"], cost);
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
    let activity = until_following(&pair.owner).await;
    assert_eq!(activity["has_orphans"], false, "{activity}");
    until_equal(&pair.standby, &pair.owner).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_a_takeover_has_lost_count_once() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let mut pair = Pair::start_with(temp.path(), (1, 1), &vendor.config).await;
    let client = Client::new(pair.owner.url(0));
    let workflow = asks("once", "writer");
    client.run(&workflow, "completed").await;
    until_equal(&pair.owner, &pair.standby).await;
    pair.standby.kill(0).unwrap();
    // One session, so that its shard has more than a page.
    let map = json!({"items": "input", "parallel": 64, "steps": workflow["steps"]});
    let many = json!({"name": "many", "steps": [{"id": "all", "map": map}]});
    let id = client.start(&json!({"workflow": many, "input": vec![0; SALVAGED_MAX + 1]})).await;
    client.until_status(&id, "completed").await;
    client.run(&workflow, "completed").await;
    let calls = SALVAGED_MAX + 3;
    check_bill(&pair.owner, calls, calls as u64 * CALL).await;

    let report = replace_owner(&mut pair).await;
    assert_eq!(report["takeovers"][0]["lost_sessions"], 2, "{report}");
    check_bill(&pair.standby, calls, calls as u64 * CALL).await;

    // It reports again before it discards its history.
    pair.owner.kill(0).unwrap();
    let config = format!("[partner]\nurls = ['{}']\nrejoin = true\n", pair.standby.grpc_url(0));
    pair.owner.set_config(0, &config);
    pair.owner.spawn(0).unwrap();
    until_following(&pair.owner).await;
    check_bill(&pair.standby, calls, calls as u64 * CALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_call_outside_sessions_counts_although_it_is_older_than_its_entry() {
    let temp = tempfile::tempdir().unwrap();
    let vendor = simulated::serve(any_port(), simulated::Options::default(), Vec::new()).await.unwrap();
    let config = format!(
        "[providers.v]\nwire = 'openai'\nbase_url = '{}'\n[memory]\nembed = 'v/e'\n\
         [roles]\ndefault = ['v/m']\n[prices.e]\ninput_usd = 10\noutput_usd = 0\n",
        vendor.base_url()
    );
    let mut pair = Pair::start_with(temp.path(), (1, 1), &config).await;
    pair.standby.kill(0).unwrap();
    let client = Client::new(pair.owner.url(0));
    client.post("/v1/memory/n/search", &json!({"text": "four"})).await;
    client.until("/v1/sla/cost?window=1h", |cost| cost["total"]["calls"] == 1).await;

    let report = replace_owner(&mut pair).await;
    assert_eq!(report["takeovers"][0]["lost_sessions"], 0, "{report}");
    check_bill(&pair.standby, 1, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_calls_count_once_even_if_no_log_shows_where_the_histories_part() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let mut pair = Pair::start_with(temp.path(), (1, 1), &vendor.config).await;
    let client = Client::new(pair.owner.url(0));
    client.run(&asks("shared", "writer"), "completed").await;
    until_equal(&pair.owner, &pair.standby).await;
    pair.standby.kill(0).unwrap();
    client.run(&asks("lost", "writer"), "completed").await;
    pair.owner.kill(0).unwrap();
    let partner = format!("[partner]\nurls = ['{}']\nlog_kept_mib = 1\n", pair.owner.grpc_url(0));
    pair.standby.set_config(0, &(partner + "[node]\nlog_entries_kept = 1\nflush_seconds = 1\n"));
    pair.standby.restart(0).await.unwrap();
    let shared = positions(&status(&pair.standby).await).unwrap();
    assert_eq!(promote(&pair.standby, true).await.0, 200);

    let client = Client::new(pair.standby.url(0));
    let mut peer = PartnerServiceClient::connect(pair.standby.grpc_url(0)).await.unwrap();
    for (position, shard) in shared.into_iter().zip(0..) {
        let purged = wait_until("the log to be purged", TIMEOUT, async || {
            let text: String = (0..4_000).map(|_| rand::random::<u128>().to_string()).collect();
            client.start(&json!({"workflow": "w", "input": {"text": text}})).await;
            let chain = vec![0; 16].into();
            let followed = peer.follow(FollowRequest { shard, position, chain, ..FollowRequest::default() });
            followed.await.err().filter(|status| status.code() == Code::OutOfRange)
        });
        purged.await.unwrap();
    }
    pair.owner.spawn(0).unwrap();
    client.until("/v1/sla/cost?window=1h", |cost| cost["total"]["calls"] != 1).await;
    check_bill(&pair.standby, 2, 2 * CALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_partner_may_salvage_and_it_may_propose_nothing_else() {
    let send = async |node: &Fixture, command: &Command| {
        let mut client = PartnerServiceClient::connect(format!("http://{}", node.grpc)).await.unwrap();
        let request = SalvageRequest { shard: 0, command: record::encode_command(command) };
        client.salvage(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    let ledger = |update| Command::Ledger(Box::new(update));
    let (guarded, _) = Fixture::with_tenants().await;
    assert_eq!(send(&guarded, &ledger(LedgerUpdate::Salvage(Vec::new()))).await, Code::Unauthenticated);
    let open = Fixture::start("").await;
    for command in [Command::FireTimers, ledger(LedgerUpdate::CarryOver { cells: Vec::new(), is_last: true })]
    {
        assert_eq!(send(&open, &command).await, Code::InvalidArgument, "{command:?}");
    }
}
