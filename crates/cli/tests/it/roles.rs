//! Who may do what: every operation, with every role, in the own and in another tenant, over both APIs.

use std::collections::BTreeMap;

use api::{
    Operation, Right,
    operations::{Placement, Route, Rpc},
};
use proto::api::{
    FromWorker, Hello, ToWorker, from_worker, to_worker, worker_service_client::WorkerServiceClient,
};
use reqwest::{Method, StatusCode};
use serde_json::json;
use tokio_stream::StreamExt as _;
use tonic::{Code, Streaming, transport::Channel};

use crate::{
    conformance::serve_programs,
    fixture::{Fixture, TIMEOUT},
};

/// Its table of rights is what the matrix expects, so the page cannot differ from the program.
const PAGE: &str = include_str!("../../../../docs/operate/access.md");
const SETTINGS: &str = "[limits]\nper_address_per_minute = 1000000\nper_tenant_per_minute = 1000000\n\
                        [access_roles.launcher]\nrights = [\"sessions.start\", \"sessions.retry\"]\n\
                        [access_roles.importer]\nrights = [\"sessions.export\", \"sessions.import\"]\n\
                        [access_roles.finance]\nrights = []\n";
const ROLES: [&str; 12] = [
    "viewer",
    "developer",
    "operator",
    "approver",
    "worker",
    "tenant-admin",
    "legacy",
    "metrics",
    "backup",
    "auditor",
    "cluster-admin",
    "launcher",
];
/// Is in the values of tenant `a`.
const CANARY: &str = "only-for-tenant-a";

/// A token's tenant, its name, which is also its subject, and its roles.
pub(crate) type Holder<'a> = (&'a str, &'a str, &'a [&'a str]);

pub(crate) fn token(tenant: &str, name: &str) -> String {
    format!("secret-of-{name}-in-tenant-{tenant}")
}

pub(crate) async fn node_with(holders: &[Holder<'_>]) -> Fixture {
    let (mut config, mut env) = (SETTINGS.to_owned(), Vec::new());
    for (index, (tenant, name, roles)) in holders.iter().enumerate() {
        let roles = if roles.is_empty() { String::new() } else { format!("roles = {roles:?}\n") };
        config += &format!(
            "[[tokens]]\ntenant = {tenant:?}\nsubject = {name:?}\ntoken_env = \"TOKEN_{index}\"\n{roles}"
        );
        env.push((format!("TOKEN_{index}"), token(tenant, name)));
    }
    Fixture::with_env(&config, &env).await
}

pub(crate) async fn channel(node: &Fixture) -> Channel {
    Channel::from_shared(format!("http://{}", node.grpc)).unwrap().connect().await.unwrap()
}

pub(crate) fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

fn is_allowed(role: &str, right: Option<Right>) -> bool {
    let Some(right) = right else { return true };
    let row = PAGE.lines().find(|line| line.starts_with("| `") && line.contains(&format!("`{right}`")));
    let row = row.unwrap_or_else(|| panic!("access.md has no row for {right}"));
    match role {
        "cluster-admin" => true,
        "launcher" => matches!(right, Right::SessionsStart | Right::SessionsRetry),
        _ => row.split('|').nth(2).unwrap().split(',').any(|listed| listed.trim() == role),
    }
}

/// Calls a route about session `id`, or about whatever is named `thing`. Only a request about a session has a valid
/// body, so that no administrator changes the cluster.
async fn http(node: &Fixture, route: &Route, id: &str, token: &str) -> reqwest::Response {
    let segments = route.path.split('/').map(|segment| match segment {
        "{id}" => id,
        "{seq}" => "0",
        "{ref}" => "0.1",
        _ if segment.starts_with('{') => "thing",
        _ => segment,
    });
    let path = segments.collect::<Vec<_>>().join("/");
    let mut request = node.request(route.method.clone(), &path).bearer_auth(token);
    if [Method::POST, Method::PUT].contains(&route.method) {
        let body = match route.policy.region {
            Placement::Session if path.ends_with("/signal") => r#"{"name": "go"}"#,
            Placement::Session => "{}",
            _ => "{",
        };
        request = request.header("content-type", "application/json").body(body);
    }
    request.send().await.unwrap()
}

/// Calls a method with a message that has only its first field, which names the session or the `thing`.
async fn grpc(channel: &Channel, rpc: &Rpc, id: &str, token: &str) -> Code {
    let name = match rpc.policy.region {
        Placement::Session => id,
        Placement::Home => "thing",
        _ => "",
    };
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let request = with_token(tokio_stream::iter([name.to_owned()]), token);
    let codec = tonic_prost::ProstCodec::<String, ()>::default();
    let response = client.streaming(request, rpc.path.parse().unwrap(), codec).await;
    response.map_or_else(|status| status.code(), |_| Code::Ok)
}

/// Starts a session of tenant `a`. Returns its id, and a similar one that no session has.
async fn session(node: &Fixture) -> (String, String) {
    let request = node.request(Method::POST, "/v1/sessions").bearer_auth(token("a", "developer"));
    let (status, started) = node.send(request.json(&json!({"workflow": "thing", "input": CANARY}))).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    let id = started["id"].as_str().unwrap();
    (id.to_owned(), format!("{}{}", &id[..id.len() - 1], if id.ends_with('0') { 1 } else { 0 }))
}

async fn apply(node: &Fixture, token: &str, source: String) {
    let request = node.request(Method::POST, "/v1/workflows").bearer_auth(token);
    let (status, body) = node.send(request.header("content-type", "application/yaml").body(source)).await;
    assert!(status.is_success(), "{body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_role_may_do_what_the_table_says_and_only_in_its_tenant() {
    let mut holders: Vec<Holder<'_>> = Vec::new();
    // The other tenant comes first, while the session still exists.
    for tenant in ["b", "a"] {
        for role in &ROLES {
            let roles: &[&str] = if *role == "legacy" { &[] } else { std::slice::from_ref(role) };
            holders.push((tenant, *role, roles));
        }
    }
    let node = node_with(&holders).await;
    let (channel, developer) = (channel(&node).await, token("a", "developer"));
    let steps = format!("[{{id: a, value: \"'{CANARY}'\"}}, {{id: b, wait: {{approval: a}}}}]");
    let source = format!("name: thing\nsteps: {steps}");
    apply(&node, &developer, source.clone()).await;
    let schedule = json!({"cron": "0 0 1 1 *", "workflow": "thing", "input": CANARY});
    let request = node.request(Method::PUT, "/v1/schedules/thing").bearer_auth(&developer).json(&schedule);
    assert_eq!(node.send(request).await.0, StatusCode::OK);

    let mut cells = 0;
    for (operation, route) in
        Operation::routes().filter(|(_, route)| route.policy.region != Placement::Router)
    {
        let (id, unused) = session(&node).await;
        for &(tenant, role, _) in &holders {
            let (token, allowed) = (token(tenant, role), is_allowed(role, operation.right()));
            let response = http(&node, &route, &id, &token).await;
            let status = response.status();
            let cell = format!("{operation:?} as {role} of {tenant}: {status}");
            assert_eq!(status == StatusCode::FORBIDDEN, !allowed, "{cell}");
            assert!(![401, 500].contains(&status.as_u16()), "{cell}");
            if tenant == "b" && allowed && route.policy.region == Placement::Session {
                assert!(status.is_client_error(), "{cell}");
                assert_eq!(status, http(&node, &route, &unused, &token).await.status(), "{cell}");
            }
            if operation != Operation::FollowChanges && (tenant == "b" || operation == Operation::GetSession)
            {
                let has_canary = response.text().await.unwrap().contains(CANARY);
                assert_eq!(has_canary, tenant == "a" && allowed, "{cell}");
            }
            cells += 1;
        }
        if operation == Operation::DeleteWorkflow {
            apply(&node, &developer, source.clone()).await;
        }
    }
    for (operation, rpc) in Operation::ALL.iter().filter_map(|of| Some((*of, of.grpc()?))) {
        let (id, unused) = session(&node).await;
        for &(tenant, role, _) in &holders {
            let (token, allowed) = (token(tenant, role), is_allowed(role, operation.right()));
            let code = grpc(&channel, &rpc, &id, &token).await;
            let cell = format!("{} as {role} of {tenant}: {code:?}", rpc.path);
            assert_eq!(code == Code::PermissionDenied, !allowed, "{cell}");
            assert!(![Code::Unauthenticated, Code::Unimplemented].contains(&code), "{cell}");
            if tenant == "b" && allowed && rpc.policy.region == Placement::Session {
                assert_ne!(code, Code::Ok, "{cell}");
                assert_eq!(code, grpc(&channel, &rpc, &unused, &token).await, "{cell}");
            }
            if operation == Operation::GetSession && allowed {
                assert_eq!(code, if tenant == "a" { Code::Ok } else { Code::NotFound }, "{cell}");
            }
            cells += 1;
        }
    }
    assert!(cells >= 1_500, "{cells}");
}

#[tokio::test(flavor = "multi_thread")]
async fn some_requests_need_a_second_right() {
    let holders: [Holder<'_>; 5] = [
        ("a", "auditor", &["auditor"]),
        ("a", "developer", &["developer"]),
        ("a", "launcher", &["launcher"]),
        ("a", "viewer", &["viewer"]),
        ("a", "old", &[]),
    ];
    let mut node = node_with(&holders).await;
    let source = "name: thing\nsteps: [{id: a, wait: {signal: go}}]";
    apply(&node, &token("a", "developer"), source.to_owned()).await;
    let (id, _) = session(&node).await;

    node.set_token(Some(&token("a", "launcher")));
    assert_eq!(node.post("/v1/sessions", &json!({"workflow": "thing"})).await.0, StatusCode::CREATED);
    let inline = json!({"workflow": {"name": "w", "steps": [{"id": "a", "value": "1"}]}});
    let retry = (format!("/v1/sessions/{id}/retry"), json!({"workflow_source": source}));
    for (path, body) in [("/v1/sessions".to_owned(), inline), retry] {
        let (status, problem) = node.post(&path, &body).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains("workflows.apply"), "{problem}");
    }
    let mut client = proto::api::session_service_client::SessionServiceClient::new(channel(&node).await);
    let start = proto::api::StartSessionRequest { workflow_source: source.into(), ..Default::default() };
    let refusal = client.start_session(with_token(start, &token("a", "launcher"))).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);

    let mut seen = BTreeMap::new();
    for name in ["viewer", "old"] {
        node.set_token(Some(&token("a", name)));
        assert_eq!(node.get("/v1/budgets?all_tenants=true").await.0, StatusCode::FORBIDDEN);
        let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
        let (_, status) = node.get("/v1/status").await;
        seen.insert(name, (described["providers"] != json!([]), status["roles"].clone()));
    }
    assert_eq!(seen["viewer"], (false, json!(["viewer"])));
    assert_eq!(seen["old"], (false, json!(["legacy"])));
    node.set_token(Some(&token("a", "auditor")));
    assert_ne!(node.get(&format!("/v1/sessions/{id}/describe")).await.1["providers"], json!([]));
}

/// Connects a worker, which stays for as long as the result.
async fn connect(
    node: &Fixture,
    name: &str,
    queues: &[&str],
    held: &[&str],
) -> tonic::Result<Streaming<ToWorker>> {
    let texts = |texts: &[&str]| -> Vec<String> { texts.iter().map(|text| (*text).to_owned()).collect() };
    let hello = Hello {
        name: name.into(),
        instance: format!("instance-{name}"),
        queues: texts(queues),
        capacity: 1,
        in_hand: texts(held),
        ..Hello::default()
    };
    let hello = FromWorker { message: Some(from_worker::Message::Hello(hello)) };
    let request = with_token(tokio_stream::iter([hello]).chain(tokio_stream::pending()), &token("a", name));
    Ok(WorkerServiceClient::new(channel(node).await).work(request).await?.into_inner())
}

async fn task(worker: &mut Streaming<ToWorker>) -> String {
    loop {
        let message = tokio::time::timeout(TIMEOUT, worker.message()).await.unwrap().unwrap().unwrap();
        if let Some(to_worker::Message::Task(task)) = message.message {
            return task.id;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_serves_its_queues_and_no_others() {
    let holders: [Holder<'_>; 3] = [
        ("a", "developer", &["developer"]),
        ("a", "builder", &["worker:build-*"]),
        ("a", "deployer", &["worker:deploy"]),
    ];
    let mut node = node_with(&holders).await;
    node.set_token(Some(&token("a", "developer")));
    for queue in ["build-arm", "deploy"] {
        let start = json!({"queue": queue, "input": 1});
        assert_eq!(node.post("/v1/sessions", &start).await.0, StatusCode::CREATED);
    }
    let refusal = connect(&node, "builder", &["build-arm", "deploy"], &[]).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);
    assert!(refusal.message().contains("\"deploy\": your roles allow only build-*"), "{refusal}");

    let mut builder = connect(&node, "builder", &["build-arm"], &[]).await.unwrap();
    let mut deployer = connect(&node, "deployer", &["deploy"], &[]).await.unwrap();
    let (build, deployment) = (task(&mut builder).await, task(&mut deployer).await);
    // A worker that reconnects keeps its own task, and cannot name that of another queue.
    let refusal = connect(&node, "builder", &["build-arm"], &[&deployment]).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);
    assert!(connect(&node, "builder", &["build-arm"], &[&build]).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_right_to_start_sessions_lets_no_worker_call_a_foreign_queue() {
    let holders: [Holder<'_>; 2] =
        [("a", "developer", &["developer"]), ("a", "builder", &["worker:build", "launcher"])];
    let mut node = node_with(&holders).await;
    serve_programs(sdk::worker::Options {
        endpoints: vec![format!("http://{}", node.grpc)],
        name: "builder".into(),
        queues: vec!["build".into()],
        capacity: 1,
        ca: None,
        token: Some(token("a", "builder")),
    });
    node.set_token(Some(&token("a", "developer")));
    // This program calls the queue `payments`.
    let (_, started) = node.post("/v1/sessions", &json!({"queue": "build", "input": [{"call": []}]})).await;
    let error = &node.until(started["id"].as_str().unwrap(), &["failed"]).await["error"];
    assert_eq!(error["code"], "forbidden", "{error}");
    assert!(error["message"].as_str().unwrap().contains("names the queue"), "{error}");
}
