//! Schedules: sessions that start at certain times.

use std::{collections::BTreeSet, process::Command, time::UNIX_EPOCH};

use chaos::api::Api;
use ids::SessionId;
use proto::api::{self, schedule_service_client::ScheduleServiceClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::fixture::{Fixture, RARE_TICKS, TIMEOUT};

const WORKFLOW: &str =
    "name: tick\ninputs: {n: {type: integer, default: 1}}\nsteps:\n  - {id: a, value: 'input.n'}\n";

/// Waits until the schedule `every-second` has started this many sessions. Returns the schedule.
async fn until_started(http: &reqwest::Client, url: &str, count: u64) -> Value {
    let what = format!("{count} sessions to start");
    let schedule = wait_until(&what, TIMEOUT, async || {
        let response = http.get(format!("{url}/v1/schedules/every-second")).send().await.ok()?;
        let schedule: Value = response.json().await.ok()?;
        (schedule["started"].as_u64()? >= count).then_some(schedule)
    });
    schedule.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_starts_one_session_whoever_leads() {
    let temp = tempfile::tempdir().unwrap();
    let http = reqwest::Client::new();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let urls: Vec<String> = (0..3).map(|node| cluster.url(node)).collect();
    http.post(format!("{}/v1/workflows", urls[0]))
        .header("content-type", "application/yaml")
        .body(WORKFLOW)
        .send()
        .await
        .unwrap();
    let schedule = json!({"cron": "* * * * * *", "workflow": "tick", "overlap": true});
    let set =
        http.put(format!("{}/v1/schedules/every-second", urls[1])).json(&schedule).send().await.unwrap();
    assert_eq!(set.status(), StatusCode::OK, "{}", set.text().await.unwrap());

    let before = until_started(&http, &urls[0], 2).await;
    let session: SessionId = before["session"].as_str().unwrap().parse().unwrap();
    let leader = cluster.until_leader(session.shard().0).await.unwrap();
    cluster.kill(leader).unwrap();
    let url = &urls[(leader + 1) % 3];
    let started = before["started"].as_u64().unwrap();
    until_started(&http, url, started + 3).await;
    let paused = http.post(format!("{url}/v1/schedules/every-second/pause")).send().await.unwrap();
    let paused: Value = paused.json().await.unwrap();
    assert_eq!((&paused["paused"], &paused["next_slot"]), (&json!(true), &json!(null)), "{paused}");

    let list = http.get(format!("{url}/v1/sessions?label=schedule%3Devery-second&limit=500"));
    let list: Value = list.send().await.unwrap().json().await.unwrap();
    let slots = |session: &Value| session["labels"]["slot"].as_str().unwrap().to_owned();
    let slots: Vec<String> = list["sessions"].as_array().unwrap().iter().map(slots).collect();
    assert_eq!(Some(slots.len() as u64), paused["started"].as_u64(), "{list}");
    assert_eq!(slots.iter().collect::<BTreeSet<_>>().len(), slots.len(), "{slots:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_with_max_runs_ends() {
    let temp = tempfile::tempdir().unwrap();
    let node = Cluster::start(temp.path(), 1, "").await.unwrap();
    Api::new(&node.url(0)).unwrap().apply(WORKFLOW).await.unwrap();
    let set = || {
        let mut command = Command::new(testkit::binary().unwrap());
        command.args(["schedules", "set", "every-second", "--cron", "* * * * * *", "--workflow", "tick"]);
        String::from_utf8(command.args(["--max-runs", "2", "--url", &node.url(0)]).output().unwrap().stdout)
    };
    assert!(set().unwrap().contains("next session at"));
    let ended = until_started(&reqwest::Client::new(), &node.url(0), 2).await;
    assert_eq!((&ended["max_runs"], &ended["next_slot"]), (&json!(2), &json!(null)), "{ended}");
    assert_eq!(set().unwrap(), "every-second has ended after 2 sessions\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_that_passes_while_the_cluster_is_down_starts_its_session() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 1, "").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply(WORKFLOW).await.unwrap();
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let slot = now() + 5;
    let schedule = json!({"cron": format!("{} {} * * * *", slot % 60, slot / 60 % 60), "workflow": "tick"});
    let set =
        reqwest::Client::new().put(api.url("/v1/schedules/hourly")).json(&schedule).send().await.unwrap();
    assert_eq!(set.status(), StatusCode::OK);
    cluster.kill(0).unwrap();
    wait_until("the slot to pass", TIMEOUT, async || (now() > slot).then_some(())).await.unwrap();
    cluster.restart(0).await.unwrap();
    let has_started = async || (api.get("/v1/schedules/hourly").await.ok()?["started"] == 1).then_some(());
    wait_until("the session to start", TIMEOUT, has_started).await.unwrap();
}

/// After a restart, nothing else happens in most of the shards.
#[tokio::test(flavor = "multi_thread")]
async fn schedules_go_on_after_a_restart_of_an_idle_node() {
    let node = Fixture::start(RARE_TICKS).await;
    node.send(
        node.request(Method::POST, "/v1/workflows").header("content-type", "application/yaml").body(WORKFLOW),
    )
    .await;
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        let schedule = json!({"cron": "*/5 * * * * *", "workflow": "tick"});
        let put = node.request(Method::PUT, &format!("/v1/schedules/{name}")).json(&schedule);
        assert_eq!(node.send(put).await.0, StatusCode::OK);
    }
    let (_, before) = node.get("/v1/schedules").await;
    let node = node.killed_and_restarted().await;
    let are_later = wait_until("all schedules to go on", TIMEOUT, async || {
        let (_, after) = node.get("/v1/schedules").await;
        let started = |list: &Value, number: usize| list["schedules"][number]["started"].as_u64();
        (0..names.len()).all(|number| started(&after, number) > started(&before, number)).then_some(())
    });
    are_later.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn schedules_belong_to_their_tenant_and_say_what_is_wrong() {
    let (mut node, tokens) = Fixture::with_tenants().await;
    node.set_token(Some(&tokens[0]));
    node.send(
        node.request(Method::POST, "/v1/workflows").header("content-type", "application/yaml").body(WORKFLOW),
    )
    .await;
    let put = |name: &str, body: Value| {
        let request = node.request(Method::PUT, &format!("/v1/schedules/{name}")).json(&body);
        async { node.send(request).await }
    };
    for (body, expected) in [
        (json!({"cron": "0 25 * * *", "workflow": "tick"}), "hour: expected 0 to 23"),
        (json!({"cron": "0 0 30 2 *", "workflow": "tick"}), "matches no time"),
        (json!({"cron": "@daily", "time_zone": "Europe/Berlim", "workflow": "tick"}), "Europe/Berlin"),
        (json!({"cron": "@daily", "workflow": "tock"}), "no workflow is named \"tock\""),
        (json!({"cron": "@daily", "workflow": "tick", "input": {"n": "x"}}), "n"),
        (json!({"cron": "@daily", "workflow": "tick", "labels": {"slot": "x"}}), "sets the label"),
        (json!({"cron": "@daily", "workflow": "tick", "durability": "geo"}), "a standby and a witness"),
        (json!({"cron": "@daily", "workflow": "tick", "input": {"n": 1, "x": "y".repeat(20_000)}}), "x"),
    ] {
        let (status, problem) = put("s", body.clone()).await;
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(status.is_client_error() && detail.contains(expected), "{body}: {status} {problem}");
    }
    // On leap days only: a slot would change the schedule while it is compared.
    let body = json!({"cron": "0 2 29 2 *", "time_zone": "Europe/Berlin", "workflow": "tick",
        "budget": {"steps": 5}, "labels": {"team": "ops"}});
    assert_eq!(put("a b", body.clone()).await.0, StatusCode::BAD_REQUEST);
    let (status, set) = put("rarely", body.clone()).await;
    assert_eq!((status, &set["budget"]["steps"], &set["paused"]), (StatusCode::OK, &json!(5), &json!(false)));
    assert_eq!(put("rarely", body.clone()).await.1, set, "nothing changes");
    put("later", body).await;
    let (_, first) = node.get("/v1/schedules?limit=1").await;
    assert_eq!((&first["schedules"][0]["name"], &first["next_cursor"]), (&json!("later"), &json!("later")));
    let (_, second) = node.get("/v1/schedules?cursor=later").await;
    assert_eq!((&second["schedules"], &second["next_cursor"]), (&json!([set]), &json!(null)));

    node.set_token(Some(&tokens[1]));
    assert_eq!(node.get("/v1/schedules").await.1["schedules"], json!([]));
    assert_eq!(node.get("/v1/schedules/rarely").await.0, StatusCode::NOT_FOUND);
    assert_eq!(node.post("/v1/schedules/rarely/pause", &json!({})).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn schedules_are_managed_at_the_command_line_and_over_grpc() {
    let node = Fixture::start("").await;
    node.send(
        node.request(Method::POST, "/v1/workflows").header("content-type", "application/yaml").body(WORKFLOW),
    )
    .await;
    let run = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        let output = command.arg("schedules").args(args).args(["--url", &node.node.url()]).output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let args = ["set", "yearly", "--cron", "@yearly", "--workflow", "tick", "--input", "{\"n\": 7}"];
    let set = run(&args);
    assert!(set.starts_with("yearly: next session at 2") && set.contains("-01-01T00:00:00"), "{set}");
    assert_eq!(run(&["pause", "yearly"]), "yearly is paused\n");
    assert!(run(&["list"]).contains("yearly"));
    let mut client = ScheduleServiceClient::connect(format!("http://{}", node.grpc)).await.unwrap();
    let get = api::GetScheduleRequest { name: "yearly".into() };
    let schedule = client.get_schedule(get).await.unwrap().into_inner();
    assert!(schedule.paused && schedule.next_slot.is_empty());
    let mut settings = schedule.settings.unwrap();
    assert_eq!((settings.input_json.as_str(), settings.time_zone.as_str()), ("{\"n\":7}", "UTC"));
    assert!(run(&["resume", "yearly"]).contains("next session"));

    settings.cron = "* * * * * *".into();
    let name = "every-second".to_owned();
    client.set_schedule(api::SetScheduleRequest { name, settings: Some(settings) }).await.unwrap();
    let started = until_started(&reqwest::Client::new(), &node.node.url(), 1).await;
    let session = node.until(started["session"].as_str().unwrap(), &["completed"]).await;
    assert_eq!((&session["output"], &session["labels"]["schedule"]), (&json!(7), &json!("every-second")));
    run(&["delete", "every-second"]);
    let list = client.list_schedules(api::ListSchedulesRequest::default()).await.unwrap().into_inner();
    assert_eq!(list.schedules.iter().map(|of| of.name.as_str()).collect::<Vec<_>>(), ["yearly"]);
}
