//! Two regions with sessions of their own, behind two routers.

use std::{net::SocketAddr, path::Path};

use chaos::api::Api;
use futures_util::TryStreamExt as _;
use proto::api::{
    GetSessionRequest, ListSessionsRequest, StartSessionRequest, StartSessionsRequest, StreamEventsRequest,
    session_service_client::SessionServiceClient, start_sessions_response::Result as StartResult,
};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};

use crate::{
    fixture::TIMEOUT,
    standby::{Known, WORK, addresses, partner, status, until_equal},
};

struct Router(NodeProcess);

impl Router {
    async fn start(directory: &Path, region: &str, eu: [&Cluster; 2], us: &Cluster) -> Self {
        let address = free_address().unwrap();
        let eu = eu.map(|cluster| cluster.url(0));
        let config = format!(
            "region = \"{region}\"\nlisten = \"{address}\"\n[regions.eu]\nnumber = 1\nurls = {eu:?}\n\
             [regions.us]\nnumber = 2\nurls = [{:?}]\n",
            us.url(0)
        );
        let directory = directory.join(format!("router-{region}"));
        let router = Self(NodeProcess::spawn_router(&directory, address, &[], &config).unwrap());
        let both = wait_until("both regions", TIMEOUT, async || {
            let status: Value = reqwest::get(router.url("/v1/regions")).await.ok()?.json().await.ok()?;
            let mut regions = status["regions"].as_array()?.iter();
            let has_standby = status["regions"][0]["standby"] == 1;
            (has_standby && regions.all(|region| region["acting"] == 1)).then_some(())
        });
        both.await.unwrap();
        router
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.0.url())
    }

    fn api(&self) -> Api {
        Api::new(&self.url("")).unwrap()
    }

    async fn post(&self, path: &str, region: Option<&str>, body: &Value) -> (StatusCode, Value) {
        let mut request = reqwest::Client::new().post(self.url(path)).json(body);
        if let Some(region) = region {
            request = request.header("orchestra-region", region);
        }
        let response = request.send().await.unwrap();
        (response.status(), response.json().await.unwrap())
    }
}

async fn cluster(directory: &Path, address: SocketAddr, config: &str) -> Cluster {
    Cluster::start_on(Box::new(Known(vec![address])), directory, 1, config).await.unwrap()
}

/// The owner of `eu`, its standby in `us`, and the owner of `us`, which has no standby.
async fn clusters(directory: &Path) -> [Cluster; 3] {
    let all = addresses(3);
    let config = format!("{}location = \"eu\"\n[node]\nregion = 1\nshards = 2\n", partner(&all[1..2]));
    let owner = cluster(&directory.join("eu"), all[0], &config).await;
    let us = cluster(&directory.join("us"), all[2], "[node]\nregion = 2\nshards = 2\n").await;
    let config = format!("{}location = \"us\"\n[node]\nstandby = true\n", partner(&all[..1]));
    let standby = cluster(&directory.join("dr"), all[1], &config).await;
    [owner, standby, us]
}

/// The region in the id of a session.
fn region(id: &str) -> &str {
    &id[4..6]
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_found_through_any_router_and_survive_the_loss_of_their_region() {
    let temp = tempfile::tempdir().unwrap();
    let [owner, standby, us] = clusters(temp.path()).await;
    let of_eu = Router::start(temp.path(), "eu", [&owner, &standby], &us).await;
    let of_us = Router::start(temp.path(), "us", [&owner, &standby], &us).await;

    of_us.api().apply(WORK).await.unwrap();
    let mut sessions = Vec::new();
    for n in 0..12 {
        let (key, input) = (format!("k-{n}"), json!({"n": n}));
        let (here, there) = (of_eu.api(), of_us.api());
        let (one, other) = tokio::join!(here.start("w", &key, &input), there.start("w", &key, &input));
        let id = one.unwrap();
        assert_eq!(id, other.unwrap(), "one key is one session, whichever router gets it");
        sessions.push(id);
    }
    assert!(sessions.iter().any(|id| region(id) == "01") && sessions.iter().any(|id| region(id) == "02"));
    let again = |n| json!({"workflow": "w", "input": {"n": n}, "idempotency_key": format!("k-{n}")});
    let batch = json!({"sessions": (0..12).map(again).collect::<Vec<_>>()});
    let (_, batch) = of_eu.post("/v1/sessions/batch", None, &batch).await;
    assert!((0..12).all(|n| batch["results"][n]["body"]["id"] == sessions[n]), "{batch}");

    let start = json!({"workflow": "w", "input": {"n": 0}});
    let (status, named) = of_eu.post("/v1/sessions", Some("us"), &start).await;
    assert_eq!((status, region(named["id"].as_str().unwrap())), (StatusCode::CREATED, "02"));
    let (status, unknown) = of_eu.post("/v1/sessions", Some("mars"), &start).await;
    assert!(status == StatusCode::BAD_REQUEST && unknown["detail"].as_str().unwrap().contains("\"mars\""));
    let (_, local) = of_eu.post("/v1/sessions", None, &start).await;
    assert_eq!(region(local["id"].as_str().unwrap()), "01");
    // A web page can send these headers to any address.
    let call = reqwest::Client::new().post(of_eu.url("/orchestra.v1.SessionService/StartSession"));
    let refused = call.header("content-type", "text/plain").body("\0\0\0\0\0").send().await.unwrap();
    assert_eq!(refused.status(), StatusCode::UNSUPPORTED_MEDIA_TYPE);

    let mut calls = SessionServiceClient::connect(of_us.url("")).await.unwrap();
    let again = StartSessionRequest {
        workflow: "w".into(),
        input_json: json!({"n": 3}).to_string(),
        idempotency_key: "k-3".into(),
        ..Default::default()
    };
    assert_eq!(calls.start_session(again).await.unwrap().into_inner().id, sessions[3]);
    let streamed = (0..12).map(|n| {
        let (input_json, idempotency_key) = (json!({"n": n}).to_string(), format!("k-{n}"));
        let start =
            StartSessionRequest { workflow: "w".into(), input_json, idempotency_key, ..Default::default() };
        StartSessionsRequest { tag: n, start: Some(start), ..Default::default() }
    });
    let invalid = StartSessionsRequest { tag: 12, ..Default::default() };
    let responses = calls.start_sessions(tokio_stream::iter(streamed.chain([invalid]))).await.unwrap();
    let mut responses: Vec<_> = responses.into_inner().try_collect().await.unwrap();
    responses.sort_by_key(|response| response.tag);
    let results = responses.into_iter().map(|response| match response.result.unwrap() {
        StartResult::Started(started) => started.id,
        StartResult::Error(error) => error.code,
    });
    assert_eq!(results.collect::<Vec<_>>(), [&sessions[..], &["invalid_request".to_owned()]].concat());
    let listed = calls.list_sessions(ListSessionsRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.sessions.len(), 14, "those of both regions");

    until_equal(&owner, &standby).await;
    drop(owner);
    // The other region still shows what it has.
    let lost = sessions.iter().find(|id| region(id) == "01").unwrap();
    let stale = of_us.api().get(&format!("/v1/sessions/{lost}?consistency=stale")).await.unwrap();
    assert!(stale["as_of"].as_str().unwrap() >= stale["updated_at"].as_str().unwrap(), "{stale}");
    let read = calls.get_session(GetSessionRequest { id: lost.clone(), stale: true }).await.unwrap();
    assert_eq!(read.into_inner().status, stale["status"]);
    // Until somebody takes over, new sessions live elsewhere.
    let (status, local) = of_eu.post("/v1/sessions", None, &start).await;
    assert_eq!((status, region(local["id"].as_str().unwrap())), (StatusCode::CREATED, "02"), "{local}");
    let (status, moved) = of_us.post("/v1/regions/eu/failover", None, &json!({"force": true})).await;
    assert_eq!(status, StatusCode::OK, "{moved}");

    for (n, id) in sessions.iter().enumerate() {
        // Requests wait until the new owner acts.
        assert_eq!(of_eu.api().start("w", &format!("k-{n}"), &json!({"n": n})).await.unwrap(), *id);
        let (status, _) = of_us
            .post(&format!("/v1/sessions/{id}/signal"), None, &json!({"name": "go", "payload": 1}))
            .await;
        assert_eq!(status, StatusCode::OK);
        let follow = StreamEventsRequest { id: id.clone(), follow: true, ..Default::default() };
        let mut events = calls.stream_events(follow).await.unwrap().into_inner();
        while events.message().await.unwrap().is_some() {}
        let ended = calls.get_session(GetSessionRequest { id: id.clone(), stale: false }).await.unwrap();
        assert_eq!(ended.into_inner().status, "completed");
    }
    assert_eq!(of_eu.api().get("/v1/standby").await.unwrap()["moves"][0]["reason"], "forced");
    // A client whose last event the new owner never had is told to begin again.
    let mut resume = async |hash: &str| -> Vec<_> {
        let mut request =
            tonic::Request::new(StreamEventsRequest { id: sessions[0].clone(), from_seq: 2, follow: false });
        request.metadata_mut().insert("orchestra-after-hash", hash.parse().unwrap());
        calls.stream_events(request).await.unwrap().into_inner().try_collect().await.unwrap()
    };
    let events = resume(&"0".repeat(64)).await;
    assert_eq!((&*events[0].r#type, events[1].seq), ("reset", 0));
    assert_eq!(resume(&events[2].hash).await[0].seq, 2);

    // These regions share no keys, so a page's message has to go where its token was made.
    let chat = json!({"start": {"queue": "desk"}});
    let (_, made) = of_eu.post("/v1/conversations/ann/token", Some("us"), &chat).await;
    let message = reqwest::Client::new().post(of_eu.url("/v1/conversations/ann/messages"));
    let sent = message.bearer_auth(made["token"].as_str().unwrap()).json(&json!({})).send().await.unwrap();
    assert_eq!(sent.status(), StatusCode::CREATED);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_refuse_requests_that_name_a_region() {
    let temp = tempfile::tempdir().unwrap();
    let node = Cluster::start(temp.path(), 1, "").await.unwrap();
    let get = async |region: &str| {
        let request = reqwest::Client::new().get(format!("{}/v1/sessions", node.url(0)));
        request.header("orchestra-region", region).send().await.unwrap().status()
    };
    assert_eq!(get("eu").await, StatusCode::BAD_REQUEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_is_drained_and_gets_its_sessions_back() {
    let temp = tempfile::tempdir().unwrap();
    let [owner, standby, us] = clusters(temp.path()).await;
    let router = Router::start(temp.path(), "eu", [&owner, &standby], &us).await;
    let post = async |path: &str| router.post(&format!("/v1/regions/{path}"), None, &json!({})).await;
    assert_eq!(post("eu/drain").await.1, json!({"moved": [{"region": "eu", "to": "us"}]}));
    assert_eq!(post("eu/drain").await.1, json!({"moved": []}), "a repetition moves nothing back");
    let (code, late) = router.post("/v1/regions/eu/failover", None, &json!({"force": true})).await;
    assert_eq!((code, &late["shards"]), (StatusCode::OK, &json!(0)), "force spares a successor that answers");
    let (code, problem) = post("mars/drain").await;
    assert!(code == 404 && problem["detail"].as_str().unwrap().contains("one of eu, us"), "{problem}");

    let refuses_drain = async |reason: &str| {
        let (code, problem) = post("us/drain").await;
        assert!(code == 409 && problem["detail"].as_str().unwrap().contains(reason), "{problem}");
        assert_eq!(status(&owner).await["role"], "standby", "all or nothing");
    };
    refuses_drain("drained (eu)").await;

    assert_eq!(post("eu/failover?to=mars").await.0, StatusCode::CONFLICT);
    for _ in 0..2 {
        let (code, moved) = post("eu/failover?to=eu").await;
        assert_eq!(code, StatusCode::OK, "{moved}");
        assert_eq!(status(&standby).await["role"], "standby");
    }
    let moves = router.api().get("/v1/standby").await.unwrap()["moves"].take();
    let moves: Value = moves
        .as_array()
        .unwrap()
        .iter()
        .map(|moved| json!([moved["from"], moved["to"], moved["reason"]]))
        .collect();
    assert_eq!(moves, json!([["us", "eu", "handover"], ["eu", "us", "handover"]]));

    assert_eq!(post("eu/failover?to=us").await.0, StatusCode::OK);
    refuses_drain("no standby of region us").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn global_latency_includes_the_wait_for_a_region() {
    let temp = tempfile::tempdir().unwrap();
    let [owner, standby, us] = clusters(temp.path()).await;
    let router = Router::start(temp.path(), "eu", [&owner, &standby], &us).await;
    let (api, start) = (router.api(), json!({"workflow": "w"}));
    api.apply(WORK).await.unwrap();
    api.post("/v1/sessions?wait_ms=1", &start).await.unwrap();
    drop(owner);
    // It waits until the region has been down for three seconds.
    api.get("/v1/sessions").await.unwrap();
    let latency = api.get("/v1/regions").await.unwrap()["latency"].take();
    assert_eq!((&latency["n"], &latency["target"]), (&json!(2), &json!(200.0)), "{latency}");
    assert!(latency["max"].as_f64() > Some(2_000.0), "{latency}");
    // By now the region is known to be down.
    let began = tokio::time::Instant::now();
    assert_eq!(api.get("/v1/sessions").await.unwrap()["missing_regions"], json!(["eu"]));
    assert!(began.elapsed().as_secs() < 2, "{:?}", began.elapsed());
}
