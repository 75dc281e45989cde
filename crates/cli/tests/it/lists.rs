//! Lists that are longer than a page, and inputs at their limits.

use futures_util::{StreamExt as _, stream};
use proto::api::{ListWorkflowsRequest, session_service_client::SessionServiceClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    fixture::{Fixture, TIMEOUT},
    grpc::connect,
    large_histories::orchestra,
    workers::{WorkerProcess, one_task},
};

fn texts(list: &Value, field: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()).collect()
}

fn printed(node: &Fixture, arguments: &[&str]) -> Value {
    serde_json::from_str(&orchestra(node, &[arguments, &["--output", "json"]].concat()).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn workflows_beyond_a_page_are_listed_in_every_protocol() {
    let node = Fixture::start("").await;
    let names: Vec<String> = (0..1_003).map(|number| format!("w{number:04}")).collect();
    let mut applied = stream::iter(&names)
        .map(async |name| {
            let expose = if name == "w0000" { vec!["openai"] } else { vec!["mcp", "openai"] };
            let workflow = json!({"name": name, "expose": expose, "steps": [{"id": "a", "value": "1"}]});
            node.post("/v1/workflows", &workflow).await
        })
        .buffer_unordered(16);
    while let Some((status, body)) = applied.next().await {
        assert!(status.is_success(), "{body}");
    }
    let built_in = ["code".to_owned()];

    let first = node.get("/v1/workflows").await.1;
    assert_eq!(texts(&first["workflows"], "name"), [&names[..1_000], &built_in[..]].concat());
    let last = node.get(&format!("/v1/workflows?cursor={}", first["next_cursor"].as_str().unwrap())).await.1;
    assert_eq!(
        (&texts(&last["workflows"], "name")[..], &last["next_cursor"]),
        (&names[1_000..], &Value::Null)
    );

    let request = ListWorkflowsRequest { limit: 2, cursor: names[999].clone() };
    let page = SessionServiceClient::new(connect(node.grpc).await).list_workflows(request).await;
    let page = page.unwrap().into_inner();
    assert_eq!((page.workflows.len(), &page.next_cursor), (2, &names[1_001]));

    let listed = printed(&node, &["workflows", "list"]);
    assert_eq!(texts(&listed["workflows"], "name"), [&names[..], &built_in[..]].concat());

    let models = texts(&node.get("/v1/models").await.1["data"], "id");
    assert_eq!(models.iter().filter(|model| model.starts_with("workflow:")).count(), names.len());

    let tools = async |params: Value| {
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/list", "params": params});
        node.post("/mcp", &request).await.1
    };
    let first = tools(json!({})).await["result"].take();
    let (exposed, own) = (texts(&first["tools"], "name"), "orchestra_start");
    assert_eq!((&exposed[..1_000], exposed[1_000].as_str()), (&names[1..1_001], own));
    let last = tools(json!({"cursor": first["nextCursor"]})).await["result"].take();
    assert_eq!((&texts(&last["tools"], "name")[..], last.get("nextCursor")), (&names[1_001..], None));
    assert_eq!(tools(json!({"cursor": 7})).await["error"]["code"], -32602);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_description_has_a_cursor_for_further_steps() {
    let node = Fixture::start("").await;
    let task = |id: u8| json!({"id": format!("t{id}"), "after": [], "task": {"queue": "q", "input": "item"}});
    let map = json!({"items": "input", "parallel": 256, "steps": (0..4).map(task).collect::<Value>()});
    let workflow = json!({"name": "wide", "steps": [{"id": "m", "map": map}]});
    let id = node.start_inline(&workflow, &(0..256).collect::<Value>()).await;
    let path = format!("/v1/sessions/{id}/describe");
    let cut = async || Some(node.get(&path).await.1).filter(|page| page["next_cursor"].is_string());
    let first = wait_until("the steps of all items", TIMEOUT, cut).await.unwrap();
    let last = node.get(&format!("{path}?cursor={}", first["next_cursor"].as_str().unwrap())).await.1;
    assert_eq!(last.get("next_cursor"), None);
    let all = [texts(&first["coming"], "ref"), texts(&last["coming"], "ref")].concat();
    assert_eq!(all.len(), 1_024);
    assert_eq!(texts(&printed(&node, &["sessions", "describe", &id])["coming"], "ref"), all);

    let reason = json!({"reason": "x".repeat(4_097)});
    let (_, refused) = node.post(&format!("/v1/sessions/{id}/cancel"), &reason).await;
    assert_eq!(refused["detail"], "reason exceeds the limit of 4096 bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_around_a_value_does_not_count_towards_its_depth() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "echo", "steps": [{"id": "a", "value": "input"}]});
    assert!(node.post("/v1/workflows", &workflow).await.0.is_success());
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
    let start = |levels| format!(r#"{{"workflow": "echo", "input": {}}}"#, nested(levels));
    let post = async |path: &str, body: String| {
        node.send(node.request(Method::POST, path).header("content-type", "application/json").body(body))
            .await
    };
    assert_eq!(post("/v1/sessions", start(127)).await.0, StatusCode::CREATED);
    let (_, refused) = post("/v1/sessions", start(128)).await;
    assert!(refused["detail"].as_str().unwrap().starts_with("input: more than 127 levels"), "{refused}");

    let (_, batch) =
        post("/v1/sessions/batch", format!(r#"{{"sessions": [{}, {}]}}"#, start(127), start(128))).await;
    assert_eq!(batch["results"][0]["status"], 201, "{batch}");
    assert_eq!(batch["results"][1]["body"]["detail"], refused["detail"]);

    let output =
        orchestra(&node, &["start", "--workflow", "echo", "--input", &nested(127), "--wait"]).unwrap();
    assert!(output.split_whitespace().collect::<String>().contains(&nested(127)), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stranded_sessions_have_a_cursor() {
    let node = Fixture::start("").await;
    let mut ids = Vec::new();
    for _ in 0..105 {
        ids.push(node.start_inline(&one_task(), &json!(7)).await);
    }
    ids.sort_unstable();
    let queue = async |query: &str| node.get(&format!("/v1/queues{query}")).await.1["queues"][0].clone();
    let full = async || Some(queue("").await).filter(|queue| queue["waiting"] == 105);
    let first = wait_until("all tasks to wait", TIMEOUT, full).await.unwrap();
    assert_eq!(first["stranded"], json!(ids[..100]));
    let last = queue(&format!("?cursor={}", first["next_cursor"].as_str().unwrap())).await;
    assert_eq!((&last["stranded"], last.get("next_cursor")), (&json!(ids[100..]), None));
    assert!(node.get("/v1/queues?cursor=7").await.0.is_client_error());
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_queues_tokens_tenants_and_budgets_have_a_cursor() {
    const ADMIN: &str = "secret-of-the-admin";
    let config = "[[tokens]]\ntenant = 'a'\ntoken_env = 'ADMIN'\nadmin = true\n";
    let mut node = Fixture::with_env(config, &[("ADMIN".into(), ADMIN.into())]).await;
    node.set_token(Some(ADMIN));
    let (names, endpoint) = (["a", "b", "c"], format!("http://{}", node.grpc));
    let _workers = names.map(|name| {
        let options = ["--endpoints", &endpoint, "--token", ADMIN, "--name", name, "--queue", name];
        WorkerProcess::with_options(&options, &["cat"])
    });
    for name in names {
        let token = json!({"name": "n", "tenant": name, "roles": ["viewer"]});
        assert_eq!(node.post("/v1/tokens", &token).await.0, StatusCode::CREATED);
        let budget = node.request(Method::PUT, &format!("/v1/budgets/{name}")).json(&json!({"tokens": 7}));
        assert_eq!(node.send(budget).await.0, StatusCode::OK);
    }
    let connected =
        async || (node.get("/v1/workers").await.1["workers"].as_array()?.len() == 3).then_some(());
    wait_until("all workers", TIMEOUT, connected).await.unwrap();

    for (list, query, field) in [
        ("workers", "", "name"),
        ("queues", "", "queue"),
        ("tokens", "all_tenants=true&", "tenant"),
        ("tenants", "", "tenant"),
        ("budgets", "all_tenants=true&", "tenant"),
    ] {
        let get = async |page: &str| node.get(&format!("/v1/{list}?{query}{page}")).await;
        let (whole, first) = (get("").await.1, get("limit=2").await.1);
        let last = get(&format!("limit=2&cursor={}", first["next_cursor"].as_str().unwrap())).await.1;
        assert_eq!(texts(&whole[list], field), names, "{list}");
        assert_eq!(texts(&first[list], field), ["a", "b"], "{list}");
        assert_eq!(texts(&last[list], field), ["c"], "{list}");
        assert!(whole["next_cursor"].is_null() && last["next_cursor"].is_null(), "{list}");
        assert!(get("cursor=7").await.0.is_client_error(), "{list}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_workers_and_queues_name_a_silent_node() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "[node]\nshards = 1\n").await.unwrap();
    let leader = cluster.until_leader(0).await.unwrap();
    let follower = cluster.members().into_iter().find(|node| *node != leader).unwrap();
    cluster.kill(follower).unwrap();
    for list in ["workers", "queues"] {
        let url = format!("{}/v1/{list}", cluster.url(leader));
        let is_named = async || {
            let listed = reqwest::get(&url).await.ok()?.json::<Value>().await.ok()?;
            (listed["nodes_missing"].as_array()?.len() == 1).then_some(())
        };
        wait_until("the silent node to be named", TIMEOUT, is_named).await.unwrap();
    }
}
