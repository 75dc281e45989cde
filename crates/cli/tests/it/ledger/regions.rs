//! The figures of two regions, added by a router.

use serde_json::json;
use testkit::{Cluster, NodeProcess, free_address};

use super::support::{CALL, Client, Vendor, asks, columns, fails, find, pick, rows};

#[tokio::test(flavor = "multi_thread")]
async fn a_router_adds_up_the_regions_and_bills_nothing_while_one_is_missing() {
    let (temp, vendor) = (tempfile::tempdir().unwrap(), Vendor::start().await);
    let start = async |number: u8, calls: usize| {
        let config =
            format!("[node]\nregion = {number}\nshards = 2\ndisk_free_min_mib = 1\n{}", vendor.config);
        let cluster = Cluster::start(&temp.path().join(number.to_string()), 1, &config).await.unwrap();
        let client = Client::new(cluster.url(0));
        for _ in 0..calls {
            client.run(&asks("w", "writer"), "completed").await;
        }
        client.run(&fails("w"), "failed").await;
        cluster
    };
    let (eu, us) = tokio::join!(Box::pin(start(1, 3)), Box::pin(start(2, 2)));
    let address = free_address().unwrap();
    let config = format!(
        "region = 'eu'\nlisten = '{address}'\n[regions.eu]\nnumber = 1\nurls = {:?}\n\
         [regions.us]\nnumber = 2\nurls = {:?}\n",
        eu.urls(),
        us.urls()
    );
    let router = NodeProcess::spawn_router(&temp.path().join("router"), address, &[], &config).unwrap();
    let client = Client::new(router.url());
    client.until("/v1/regions", |list| columns(&list["regions"], &["acting"]) == json!([[1], [1]])).await;

    let report = client.get("/v1/sla?window=3d").await;
    let success = find(&report["objectives"], "name", "session success");
    assert_eq!(pick(success, &["n", "failed"]), json!([7, 2]));
    assert_eq!(report["cost"]["cost_microusd"], 5 * CALL);
    let cost = client.get("/v1/sla/cost?window=3d&by=region,workflow").await;
    let groups = columns(&cost["groups"], &["key/region", "sessions/started", "cost_microusd"]);
    assert_eq!(groups, json!([["eu", 4, 3 * CALL], ["us", 3, 2 * CALL]]));

    let (mut regions, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = client.get(&format!("/v1/sla/calls?window=3d&limit=2{cursor}")).await;
        regions.extend(page["calls"].as_array().unwrap().iter().map(|call| call["region"].clone()));
        assert!(regions.len() <= 5, "{regions:?}");
        let Some(next) = page["next_cursor"].as_str() else { break };
        cursor = format!("&{}", serde_urlencoded::to_string([("cursor", next)]).unwrap());
    }
    regions.sort_by_key(ToString::to_string);
    assert_eq!(regions, ["eu", "eu", "eu", "us", "us"]);
    let calls = rows(&client.get_text("/v1/sla/calls?window=3d&format=csv").await);
    assert_eq!(calls.len(), 5);

    // A month may have ended between the calls.
    let month = &calls[0]["at"][..7];
    let billed = calls.iter().filter(|call| call["at"].starts_with(month)).count() as u64;
    let statement = format!("/v1/sla/statement?month={month}");
    assert_eq!(client.get(&statement).await["total"]["cost_microusd"], billed * CALL);
    client.refusal("/v1/sla/cost?window=2001-01", 400).await;
    for route in ["cost", "calls", "statement"] {
        assert!(client.refusal(&format!("/v1/sla/{route}?tenant=typo"), 400).await.contains("no session"));
    }

    drop(us);
    client.until("/v1/regions", |list| columns(&list["regions"], &["acting"]) == json!([[1], [0]])).await;
    let cost = client.until("/v1/sla/cost?window=3d", |cost| cost["missing_regions"] == json!(["us"])).await;
    assert_eq!(cost["total"]["cost_microusd"], 3 * CALL);
    client.command(4, "sla cost --window 3d").await;
    for path in [statement.as_str(), "/v1/sla/cost?window=3d&format=csv", "/v1/sla/calls?window=3d"] {
        client.until_answered_with(503, path, |refusal| refusal["detail"].to_string().contains(": us")).await;
    }
}
