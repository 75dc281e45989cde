//! Service levels over time and the verdict on health, for each tenant, at a node and through a router.

use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{NodeProcess, free_address, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn tenants_see_only_their_own_trends_and_health() {
    let (mut node, [a, b]) = Fixture::with_tenants().await;
    let address = free_address().unwrap();
    let config = format!(
        "region = 'eu'\nlisten = '{address}'\n[regions.eu]\nnumber = 0\nurls = [{:?}]\n",
        node.node.url()
    );
    let router = NodeProcess::spawn_router(&node.directory().join("router"), address, &[], &config).unwrap();
    let mut ids = Vec::new();
    for (token, name, value) in [(&a, "bad", "input.n"), (&a, "good", "1"), (&b, "secret", "1")] {
        node.set_token(Some(token));
        let workflow = json!({"name": name, "steps": [{"id": "a", "value": value}]});
        ids.push(node.start_inline(&workflow, &json!({})).await);
        node.until(&ids[ids.len() - 1], &["completed", "failed"]).await;
    }
    let ready = wait_until("the router", TIMEOUT, async || {
        reqwest::get(format!("{}/health/ready", router.url())).await.ok()?.error_for_status().ok()
    });
    ready.await.unwrap();

    for (url, region) in [(node.node.url(), "0"), (router.url(), "eu")] {
        let get = async |token: &str, path: &str| {
            node.send(reqwest::Client::new().get(format!("{url}{path}")).bearer_auth(token)).await
        };
        let groups = async |query: &str| -> Value {
            let (_, trend) = get(&a, &format!("/v1/sla/series?window=1h&{query}")).await;
            assert_eq!(trend["total"]["points"].as_array().map(Vec::len), Some(61), "{trend}");
            let groups = trend["groups"].as_array().unwrap().iter();
            groups.map(|group| json!([group["name"], group["n"], group["failed"], group["missed"]])).collect()
        };
        let by_workflow = json!([["bad", 0, 1, null], ["good", 1, 0, null]]);
        assert_eq!(groups("indicator=session_completion&by=workflow").await, by_workflow);
        assert_eq!(groups("objective=session+completion&by=tenant&tenant=a").await, json!([["a", 1, 1, 0]]));
        assert_eq!(
            groups("objective=session+completion&by=region&workflow=good").await,
            json!([[region, 1, 0, 0]])
        );
        for (path, expected) in [
            ("/v1/sla/series?indicator=session_completion&tenant=b", StatusCode::FORBIDDEN),
            ("/v1/sla/series?objective=session+completion&tenant=b", StatusCode::FORBIDDEN),
            ("/v1/sla/measurements?tenant=b", StatusCode::FORBIDDEN),
            ("/v1/sla/series?objective=none", StatusCode::NOT_FOUND),
            ("/v1/sla/series?indicator=none", StatusCode::BAD_REQUEST),
            ("/v1/sla/series", StatusCode::BAD_REQUEST),
            (&format!("/v1/sessions/{}/profile", ids[0]), StatusCode::OK),
            (&format!("/v1/sessions/{}/profile", ids[2]), StatusCode::NOT_FOUND),
            (&format!("/v1/sessions/{}/steps", ids[2]), StatusCode::NOT_FOUND),
        ] {
            assert_eq!(get(&a, path).await.0, expected, "{url}{path}");
        }

        let health = get(&a, "/v1/sla").await.1["health"].take();
        assert_eq!(health["state"], "failing");
        let mut reasons = health["reasons"].as_array().unwrap().iter();
        assert!(
            reasons.any(|reason| reason["message"] == "1 of 2 sessions failed in the last hour"),
            "{health}"
        );
        assert_eq!(get(&b, "/v1/sla").await.1["health"]["failed"], 0);
        let (_, table) = get(&a, "/v1/sla?window=30d&format=csv").await;
        let table = table.as_str().unwrap();
        assert!(table.contains(",session completion,") && table.contains(",a,bad,"), "{table}");
        assert!(!table.contains("secret"), "{table}");
    }
}
