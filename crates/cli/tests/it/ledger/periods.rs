//! Months and ranges of the past, and those that cannot be reported.

use serde_json::json;

use super::support::{CALL, Client, Dev, asks, columns, fails, find, pick};

/// Checks the numbers of sessions that completed, with one call each, and that failed, wherever a period has them.
async fn assert_figures(client: &Client, period: &str, [completed, failed]: [u64; 2]) {
    let report = client.get(&format!("/v1/sla?{period}")).await;
    let success = find(&report["objectives"], "name", "session success");
    assert_eq!(pick(success, &["n", "failed"]), json!([completed + failed, failed]), "{period}");
    assert_eq!(report["cost"]["cost_microusd"], completed * CALL, "{period}");
    let trend = client.get(&format!("/v1/sla/series?indicator=session_completion&{period}")).await;
    assert_eq!(pick(&trend["total"], &["n", "failed"]), json!([completed, failed]), "{period}");
    let cost = client.get(&format!("/v1/sla/cost?by=workflow&{period}")).await;
    let total = pick(&cost["total"], &["sessions/completed", "sessions/failed", "cost_microusd"]);
    assert_eq!(total, json!([completed, failed, completed * CALL]), "{period}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_month_keeps_its_figures_for_thirteen_more() {
    let node = Dev::start("").await;
    let client = &node.admin;
    client.run(&asks("w", "writer"), "completed").await;
    node.skip_to("2060-03-31T23:05:00Z").await;
    client.run(&asks("w", "writer"), "completed").await;
    let mut broken = fails("broken");
    broken["retention"] = json!("30d");
    let failed = client.run(&broken, "failed").await;

    node.skip_to("2060-04-01T00:30:00Z").await;
    client.run(&asks("w", "writer"), "completed").await;
    // What becomes of a session later changes no month that is over.
    client.steer(&failed, "retry", json!({})).await;
    client.until_status(&failed, "failed").await;
    for (period, expected) in [
        ("window=2060-03", [2, 1]),
        ("window=month", [1, 0]),
        ("since=2060-03-01&until=2060-03-31", [1, 0]),
        ("since=2060-03-11", [2, 1]),
        ("since=2060-03-31T23:00:00Z&until=2060-04-01T00:00:00Z", [1, 1]),
    ] {
        assert_figures(client, period, expected).await;
    }
    let days = client.get("/v1/sla/cost?window=2060-03&by=day").await;
    assert_eq!(
        columns(&days["groups"], &["key/day", "calls"]),
        json!([["2060-03-10", 1], ["2060-03-31", 1]])
    );
    assert_eq!(client.get("/v1/sla/calls?window=2060-03").await["calls"].as_array().unwrap().len(), 2);

    node.skip_to("2061-04-30T12:00:00Z").await;
    assert_figures(client, "window=2060-03", [2, 1]).await;
    assert_figures(client, "since=2060-03-31&until=2060-04-02", [2, 1]).await;
    let printed = client.command(0, "sla cost --month 2060-03").await;
    assert!(printed.contains("0.004"), "{printed}");
    let reason = client.refusal("/v1/sla/calls?window=2060-03", 400).await;
    assert!(reason.contains("2061-02"), "{reason}");

    node.skip_to("2061-05-01T12:00:00Z").await;
    assert_figures(client, "window=2060-04", [1, 0]).await;
    let reason = client.refusal("/v1/sla?window=2060-03", 400).await;
    assert!(reason.contains("2060-04"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_period_without_figures_is_refused_and_never_reported_as_zeros() {
    let node = Dev::start("").await;
    for (period, parameter) in [
        ("window=2060-13", "window"),
        ("window=March", "window"),
        ("window=2060-04", "window"),
        ("window=2058-01", "window"),
        ("window=24h&since=2060-03-01", "since"),
        ("until=2060-03-01", "since"),
        ("since=yesterday", "since"),
        ("since=2060-02-30", "since"),
        ("since=2058-01-01", "since"),
        ("since=2060-03-11", "since"),
        ("since=2060-03-05&until=2060-03-05", "until"),
        ("since=2060-03-05&until=2060-03-01", "until"),
        // Only whole days are left of that time.
        ("since=2060-03-01T10:30:00Z&until=2060-03-02", "since"),
    ] {
        for route in ["?", "/series?indicator=agent_response&", "/history?objective=audit&", "/cost?"] {
            let reason = node.admin.refusal(&format!("/v1/sla{route}{period}"), 400).await;
            assert!(reason.contains(parameter), "{route}{period}: {reason}");
        }
    }
    for month in ["2060-13", "2060-04", "2058-01", "24h"] {
        let reason = node.admin.refusal(&format!("/v1/sla/statement?month={month}"), 400).await;
        assert!(reason.contains(month), "{month}: {reason}");
    }
    assert_eq!(node.admin.command(1, "sla report --month 2058-01").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_month_before_the_first_start_of_a_cluster_is_refused() {
    let node = Dev::start_today("").await;
    let now: jiff::Timestamp = node.admin.get("/v1/sla").await["at"].as_str().unwrap().parse().unwrap();
    let month = (now - jiff::SignedDuration::from_hours(24 * 100)).strftime("%Y-%m").to_string();
    for route in ["?window", "/cost?window", "/series?indicator=agent_response&window", "/statement?month"] {
        let reason = node.admin.refusal(&format!("/v1/sla{route}={month}"), 400).await;
        assert!(reason.contains("the records begin"), "{route}: {reason}");
    }
}
