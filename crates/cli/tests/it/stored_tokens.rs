//! Tokens that are created and revoked through the API: at nodes, standbys and regions.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use ids::{Digest, Timestamp};
use reqwest::Method;
use serde_json::{Value, json};
use testkit::{NodeProcess, NodeSpec, binary, free_address, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

const ADMIN: &str = "secret-of-the-admin";
const CONFIG: &str = "[[tokens]]\ntenant = 'ops'\ntoken_env = 'ADMIN'\nadmin = true\n\
                      [access_roles.finance]\nrights = ['sessions.approve']\n";
/// How soon a creation or a revocation is in force everywhere.
const IN_FORCE: Duration = Duration::from_secs(2);

fn spec(directory: &Path, name: &str, more: &str) -> NodeSpec {
    NodeSpec {
        directory: directory.join(name),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        command: Vec::new(),
        program: None,
        name: name.into(),
        join: Vec::new(),
        config: format!("{CONFIG}{more}"),
        env: vec![("ADMIN".into(), ADMIN.into())],
    }
}

/// Sends a request, such as `GET /v1/tokens`.
async fn send(to: &NodeProcess, token: &str, request: &str, body: Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let request = reqwest::Client::new().request(method.parse::<Method>().unwrap(), to.url() + path);
    let request = if body.is_null() { request } else { request.json(&body) };
    let response = request.bearer_auth(token).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Returns the secret and the id of a new token.
async fn create(at: &NodeProcess, token: &str, request: Value) -> (String, String) {
    let (status, created) = send(at, token, "POST /v1/tokens", request).await;
    assert_eq!(status, 201, "{created}");
    (created["secret"].as_str().unwrap().to_owned(), created["token"]["id"].as_str().unwrap().to_owned())
}

async fn until_known(at: &NodeProcess, token: &str, is_known: bool) {
    let in_force = wait_until("the change of the token", IN_FORCE, async || {
        let (status, _) = send(at, token, "GET /v1/sessions?consistency=stale", Value::Null).await;
        (status == if is_known { 200 } else { 401 }).then_some(())
    });
    in_force.await.unwrap_or_else(|error| panic!("{error}\n{}", at.log_tail()));
}

/// Runs `orchestra token` as the administrator.
fn token_command(at: &NodeProcess, arguments: &str) -> String {
    let mut command = Command::new(binary().unwrap());
    let command =
        command.arg("token").args(arguments.split(' ')).args(["--url", &at.url(), "--token", ADMIN]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_valid_at_every_node_and_standby_until_it_is_revoked() {
    let temp = tempfile::tempdir().unwrap();
    let [mut first, mut second, mut copy] =
        ["first", "second", "copy"].map(|name| spec(temp.path(), name, ""));
    let partner =
        |of: SocketAddr| format!("[partner]\nurls = ['http://{of}']\ntoken_env = 'ADMIN'\n[node]\n");
    first.config += &(partner(copy.grpc) + "shards = 1\n");
    (second.config, second.join) = (first.config.clone(), vec![first.peer.to_string()]);
    copy.config += &(partner(first.grpc) + "standby = true\n");
    let mut nodes = Vec::new();
    for spec in [&first, &second, &copy] {
        nodes.push(NodeProcess::start_spec(spec).await.unwrap());
    }
    let following = wait_until("the standby to follow", TIMEOUT, async || {
        let (_, status) = send(&nodes[2], ADMIN, "GET /v1/standby", Value::Null).await;
        (status["role"] == "standby" && status["shards"][0]["behind"] == 0).then_some(())
    });
    following.await.unwrap();

    let secret = token_command(&nodes[1], "create shop-backend --tenant shop --role developer --expires 30d");
    for node in &nodes {
        until_known(node, &secret, true).await;
    }
    let workflow = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "never"}}]});
    let (status, session) =
        send(&nodes[0], &secret, "POST /v1/sessions", json!({"workflow": workflow})).await;
    assert_eq!(status, 201, "{session}");
    assert_eq!(send(&nodes[0], &secret, "GET /v1/tokens", Value::Null).await.0, 403);
    let used = wait_until("the use to be recorded", TIMEOUT, async || {
        let (_, list) = send(&nodes[0], ADMIN, "GET /v1/tokens?all_tenants=true", Value::Null).await;
        list["tokens"][0]["used_on"].is_string().then_some(list)
    });
    let list = used.await.unwrap();
    assert!(!list.to_string().contains(&secret), "{list}");

    let events = format!("{}/v1/sessions/{}/events", nodes[1].url(), session["id"].as_str().unwrap());
    let stream =
        reqwest::Client::new().get(events).header("accept", "text/event-stream").bearer_auth(&secret);
    let mut stream = stream.send().await.unwrap().error_for_status().unwrap();
    token_command(&nodes[0], &format!("revoke {}", list["tokens"][0]["id"].as_str().unwrap()));
    tokio::join!(
        until_known(&nodes[0], &secret, false),
        until_known(&nodes[1], &secret, false),
        until_known(&nodes[2], &secret, false)
    );
    let ended = tokio::time::timeout(TIMEOUT, async { while let Ok(Some(_)) = stream.chunk().await {} });
    ended.await.expect("the stream ends with its token");
    let table = token_command(&nodes[0], "list --all-tenants");
    assert!(table.contains("shop-backend") && table.contains("revoked"), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_mints_or_revokes_more_than_they_have() {
    let temp = tempfile::tempdir().unwrap();
    let node = NodeProcess::start_spec(&spec(temp.path(), "node", "[node]\nshards = 1\n")).await.unwrap();
    let (soon, later) = ("2900-01-01T00:00:00Z", "2900-01-02T00:00:00Z");
    let wanted = |more: Value| {
        let mut request = json!({"name": "n", "roles": ["viewer"], "expires_at": soon});
        request.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        request
    };
    let shop = |role: &str| wanted(json!({"tenant": "shop", "subject": "ann", "roles": [role]}));
    let (ann, ann_id) = create(&node, ADMIN, shop("tenant-admin")).await;
    let (_, stronger) = create(&node, ADMIN, shop("cluster-admin")).await;
    let (_, foreign) = create(&node, ADMIN, wanted(json!({}))).await;

    for (more, expected, reason) in [
        (json!({"roles": ["cluster-admin"]}), 403, "roles: this request needs the right"),
        (json!({"roles": ["viewer", "metrics"]}), 403, "metrics.read"),
        (json!({"roles": ["finance"]}), 403, "[access_roles]"),
        (json!({"tenant": "ops"}), 403, "tenant: "),
        (json!({"subject": "bob"}), 403, "subject: "),
        (json!({"expires_at": later}), 403, "your token expires"),
        (json!({"expires_at": null}), 403, "your token expires"),
        (json!({"expires_at": Timestamp(1).to_string()}), 400, "in the future"),
        (json!({"expires_at": "9999-12-31T23:59:59.999999Z"}), 403, "your token expires"),
        (json!({"expires_at": "10000-01-01T00:00:00Z"}), 400, "before the year 10000"),
        (json!({"roles": ["veiwer"]}), 400, "unknown role"),
        (json!({"roles": []}), 400, "expected 1 to 32"),
        (json!({"name": "a\nb"}), 400, "name: expected"),
        (json!({"sha256": "abc"}), 400, "a digest"),
    ] {
        let (status, refusal) = send(&node, &ann, "POST /v1/tokens", wanted(more)).await;
        assert!(status == expected && refusal["detail"].as_str().unwrap().contains(reason), "{refusal}");
    }

    let own = "a-secret-that-the-node-never-sees";
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, own.as_bytes());
    let request = wanted(json!({"sha256": Digest(hash.as_ref().try_into().unwrap()).to_string()}));
    let (status, created) = send(&node, &ann, "POST /v1/tokens", request.clone()).await;
    assert_eq!((status, &created["secret"]), (201, &Value::Null));
    let token = &created["token"];
    assert_eq!([&token["tenant"], &token["subject"], &token["created_by"]], ["shop", "ann", ann_id.as_str()]);
    assert_eq!(send(&node, &ann, "POST /v1/tokens", request.clone()).await.1["token"]["id"], token["id"]);
    until_known(&node, own, true).await;

    let (_, list) = send(&node, &ann, "GET /v1/tokens", Value::Null).await;
    assert_eq!(list["tokens"].as_array().unwrap().len(), 3, "{list}");
    assert_eq!(send(&node, &ann, "GET /v1/tokens?all_tenants=true", Value::Null).await.0, 403);
    let id = token["id"].as_str().unwrap();
    for (id, expected) in [(&*foreign, 404), (&*stronger, 403), (own, 400), (id, 200), (id, 200)] {
        let (status, answer) = send(&node, &ann, &format!("DELETE /v1/tokens/{id}"), Value::Null).await;
        assert_eq!(status, expected, "{id}: {answer}");
    }
    assert_eq!(send(&node, &ann, "POST /v1/tokens", request).await.0, 409, "it stays revoked");
    until_known(&node, own, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_tenant_only_revokes_tokens_and_a_deleted_one_has_none() {
    let temp = tempfile::tempdir().unwrap();
    let node = NodeProcess::start_spec(&spec(temp.path(), "node", "[node]\nshards = 1\n")).await.unwrap();
    let shop = || json!({"name": "n", "tenant": "shop", "roles": ["tenant-admin"]});
    let (ann, _) = create(&node, ADMIN, shop()).await;
    let (_, leaked) = create(&node, ADMIN, shop()).await;

    assert_eq!(send(&node, ADMIN, "POST /v1/tenants/shop/suspend", Value::Null).await.0, 200);
    assert_eq!(send(&node, &ann, "POST /v1/tokens", shop()).await.1["code"], "tenant_suspended");
    assert_eq!(send(&node, &ann, &format!("DELETE /v1/tokens/{leaked}"), Value::Null).await.0, 200);

    assert_eq!(send(&node, ADMIN, "DELETE /v1/tenants/shop", Value::Null).await.0, 200);
    let deleted = wait_until("the end of the deletion", TIMEOUT, async || {
        let (_, list) = send(&node, ADMIN, "GET /v1/tenants?tenant=shop", Value::Null).await;
        (list["tenants"][0]["status"] == "deleted").then_some(())
    });
    deleted.await.unwrap();
    assert_eq!(send(&node, ADMIN, "POST /v1/tokens", shop()).await.0, 409);
    assert_eq!(send(&node, ADMIN, "POST /v1/tenants/shop/resume", Value::Null).await.0, 200);
    until_known(&node, &ann, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_accepts_everybody_creates_no_token() {
    let node = Fixture::start("").await;
    let (status, refusal) = node.post("/v1/tokens", &json!({"name": "n", "roles": ["viewer"]})).await;
    assert_eq!(status, 409, "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_creates_and_revokes_tokens_in_all_regions() {
    let temp = tempfile::tempdir().unwrap();
    let kept = "[[tokens]]\ntenant = 'kept'\ntoken_env = 'KEPT'\n[tenants.kept]\nregions = [2]\n";
    let specs = [("eu", 1), ("us", 2)].map(|(name, number)| {
        let mut spec = spec(temp.path(), name, &format!("{kept}[node]\nregion = {number}\nshards = 1\n"));
        spec.env.push(("KEPT".into(), "secret-of-the-kept-tenant".into()));
        spec
    });
    let (eu, us) = tokio::join!(NodeProcess::start_spec(&specs[0]), NodeProcess::start_spec(&specs[1]));
    let (eu, us, listen) = (eu.unwrap(), us.unwrap(), free_address().unwrap());
    let config = format!(
        "region = 'eu'\nlisten = '{listen}'\n[regions.eu]\nnumber = 1\nurls = ['{}']\n\
         [regions.us]\nnumber = 2\nurls = ['{}']\n",
        eu.url(),
        us.url()
    );
    let mut router = NodeProcess::spawn_router(&temp.path().join("router"), listen, &[], &config).unwrap();
    router.until_ready(&reqwest::Client::new(), &format!("http://{listen}")).await.unwrap();

    // A tenant that is kept out of the router's region makes a token, which the router has never seen.
    let request = json!({"name": "n", "tenant": "kept", "roles": ["tenant-admin"]});
    let (owner, _) = create(&router, ADMIN, request).await;
    let (secret, id) = create(&router, &owner, json!({"name": "n", "roles": ["viewer"]})).await;
    assert_eq!(send(&eu, &secret, "GET /v1/workflows", Value::Null).await.1["code"], "wrong_region");
    assert_eq!(send(&router, &secret, "GET /v1/sessions", Value::Null).await.0, 200);
    for (token, status) in [("wrong", 401), ("secret-of-the-kept-tenant", 403), (ADMIN, 200)] {
        assert_eq!(send(&router, token, "GET /v1/regions", Value::Null).await.0, status, "{token}");
    }
    assert_eq!(send(&router, &owner, &format!("DELETE /v1/tokens/{id}"), Value::Null).await.0, 200);
    for node in [&eu, &us] {
        until_known(node, &secret, false).await;
    }

    // Without a witness, a node changes only its own region. A revocation at the router completes that.
    let viewer = || json!({"name": "n", "roles": ["viewer"]});
    let (regional, regional_id) = create(&eu, ADMIN, viewer()).await;
    let (half_revoked, id) = create(&router, ADMIN, viewer()).await;
    token_command(&us, &format!("revoke {id}"));
    until_known(&us, &regional, false).await;
    token_command(&router, &format!("revoke {id}"));
    until_known(&eu, &half_revoked, false).await;

    us.kill().unwrap();
    let (status, refusal) =
        send(&router, ADMIN, &format!("DELETE /v1/tokens/{regional_id}"), Value::Null).await;
    assert!(status == 503 && refusal["detail"].as_str().unwrap().contains("region us"), "{refusal}");
    until_known(&eu, &regional, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_learns_which_tokens_it_may_create_and_new_tenants_are_listed() {
    let node = Fixture::with_env(CONFIG, &[("ADMIN".to_owned(), ADMIN.to_owned())]).await;
    let expires_at = "2999-01-01T00:00:00.000000Z";
    let request =
        json!({"name": "ann", "tenant": "shop", "roles": ["tenant-admin"], "expires_at": expires_at});
    let (ann, _) = create(&node.node, ADMIN, request).await;
    let (_, status) = send(&node.node, &ann, "GET /v1/status", Value::Null).await;
    let roles = ["approver", "developer", "legacy", "operator", "tenant-admin", "viewer", "worker"];
    assert_eq!(status["grantable_roles"], json!(roles));
    create(&node.node, &ann, json!({"name": "all", "roles": roles, "expires_at": status["expires_at"]}))
        .await;

    let (_, list) = send(&node.node, ADMIN, "GET /v1/tenants", Value::Null).await;
    let names: Vec<&Value> =
        list["tenants"].as_array().unwrap().iter().map(|state| &state["tenant"]).collect();
    assert_eq!(names, ["ops", "shop"]);
}
