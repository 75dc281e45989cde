//! Who calls: JWTs, static tokens and client certificates, over HTTP and gRPC, at a node and through a router.

use std::{
    net::{SocketAddr, TcpListener},
    path::Path,
    process::{Command, Stdio},
    time::{Duration, UNIX_EPOCH},
};

use proto::api::{ListSessionsRequest, StreamEventsRequest, session_service_client::SessionServiceClient};
use serde_json::{Value, json};
use testkit::{Authority, Daemon, NodeProcess, NodeSpec, Signer, binary, free_address, wait_until};
use tokio::time::timeout;
use tonic::Code;

use crate::fixture::{TIMEOUT, any_port};

const ISSUER: &str = "https://id.example/";
/// The tests name their clients in `X-Forwarded-For`, as a load balancer would.
const PROXIED: &str = "[http]\ntrusted_proxies = ['127.0.0.1']\n";

/// A node behind a router.
pub(crate) struct Site {
    temp: tempfile::TempDir,
    _processes: [NodeProcess; 2],
    /// The URLs for HTTP and gRPC, of the node and then of the router.
    pub(crate) doors: [(String, String); 2],
    http: reqwest::Client,
}

impl Site {
    /// With an authority, both processes use TLS, and ask clients for certificates.
    async fn start(
        temp: tempfile::TempDir,
        (node_config, router_config): (&str, &str),
        env: &[(&str, &str)],
        authority: Option<&Authority>,
    ) -> Self {
        let [http, grpc, front] = [(); 3].map(|()| free_address().unwrap());
        let url =
            |address: SocketAddr| format!("http{}://{address}", if authority.is_some() { "s" } else { "" });
        let tls = authority.map(|of| format!("{}[tls.clients]\nca = {:?}\n", of.config(0), of.ca_path()));
        let shared = format!("{PROXIED}{}", tls.unwrap_or_default());
        let client =
            testkit::client(None, authority.map(Authority::pem).as_deref()).unwrap().build().unwrap();
        let spec = NodeSpec {
            directory: temp.path().join("node"),
            http,
            grpc,
            peer: any_port(),
            command: Vec::new(),
            program: None,
            name: String::new(),
            join: Vec::new(),
            config: format!("[node]\nregion = 1\nshards = 1\ndisk_free_min_mib = 1\n{shared}{node_config}"),
            env: env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        };
        let mut node = NodeProcess::spawn(&spec).unwrap();
        node.until_ready(&client, &url(http)).await.unwrap();

        let config = format!(
            "region = 'eu'\nlisten = '{front}'\n{router_config}[regions.eu]\nnumber = 1\nurls = ['{}']\n{shared}",
            url(http)
        );
        let variables = env.iter().map(|(name, value)| format!("{name}={value}"));
        let prefix: Vec<String> = std::iter::once("env".to_owned()).chain(variables).collect();
        let mut router =
            NodeProcess::spawn_router(&temp.path().join("router"), front, &prefix, &config).unwrap();
        router.until_ready(&client, &url(front)).await.unwrap();
        let doors = [(url(http), url(grpc)), (url(front), url(front))];
        Self { temp, _processes: [node, router], doors, http: client }
    }

    /// Starts with an issuer that has these keys. `lines` belong to its table.
    pub(crate) async fn with_issuer(keys: &[&Signer], lines: &str) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let (file, keys) = (temp.path().join("keys.json"), keys.iter().map(|key| key.jwk()));
        std::fs::write(&file, json!({"keys": keys.collect::<Vec<_>>()}).to_string()).unwrap();
        let config =
            format!("[auth.jwt.corp]\nissuer = '{ISSUER}'\naudience = 'orchestra'\nkeys = {file:?}\n{lines}");
        Self::start(temp, (&config, ""), &[], None).await
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.temp.path().join("node/log")).unwrap()
    }

    pub(crate) async fn get(&self, door: usize, path: &str, token: &str, client: &str) -> (u16, String) {
        let request = self.http.get(format!("{}{path}", self.doors[door].0)).bearer_auth(token);
        let response = request.header("x-forwarded-for", client).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    pub(crate) async fn call(&self, door: usize, token: &str, client: &str) -> Result<(), tonic::Status> {
        let mut calls = SessionServiceClient::connect(self.doors[door].1.clone()).await.unwrap();
        let mut request = with_token(ListSessionsRequest::default(), token);
        request.metadata_mut().insert("x-forwarded-for", client.parse().unwrap());
        calls.list_sessions(request).await.map(drop)
    }

    /// Opens each kind of stream at the node and at the router. Returns what waits until all have been ended.
    async fn open_streams(&self, token: &str) -> impl Future<Output = ()> + use<> {
        let workflow = json!({"name": "w", "steps": [{"id": "a", "wait": {"signal": "never"}}]});
        let start = self.http.post(format!("{}/v1/sessions", self.doors[0].0)).bearer_auth(token);
        let started: Value =
            start.json(&json!({"workflow": workflow})).send().await.unwrap().json().await.unwrap();
        let (id, mut streams) = (started["id"].as_str().unwrap(), Vec::new());
        for (door, (http, grpc)) in self.doors.iter().enumerate() {
            let events = self.http.get(format!("{http}/v1/sessions/{id}/events")).bearer_auth(token);
            let events = events.header("accept", "text/event-stream").send().await.unwrap();
            let mut calls = SessionServiceClient::connect(grpc.clone()).await.unwrap();
            let follow = StreamEventsRequest { id: id.to_owned(), from_seq: 0, follow: true };
            let messages = calls.stream_events(with_token(follow, token)).await.unwrap().into_inner();
            let options = sdk::worker::Options {
                endpoints: vec![grpc.clone()],
                name: format!("at-door-{door}"),
                queues: vec!["q".to_owned()],
                capacity: 1,
                ca: None,
                token: Some(token.to_owned()),
            };
            let handler = |_: sdk::worker::Task| std::future::ready(Ok(Value::Null));
            let worker = tokio::spawn(sdk::worker::run(options, handler, std::future::pending()));
            streams.push((events.error_for_status().unwrap(), messages, worker));
        }
        let connected = wait_until("both workers", TIMEOUT, async || {
            let (_, workers) = self.get(0, "/v1/workers", token, "127.0.0.1").await;
            (workers.contains("at-door-0") && workers.contains("at-door-1")).then_some(())
        });
        connected.await.unwrap();
        async move {
            for (mut events, mut messages, worker) in streams {
                while let Ok(Some(_)) = events.chunk().await {}
                let status = loop {
                    match messages.message().await {
                        Ok(message) => assert!(message.is_some(), "the stream has ended without a status"),
                        Err(status) => break status,
                    }
                };
                assert_eq!(status.code(), Code::Unauthenticated, "{status}");
                assert!(matches!(worker.await.unwrap(), Err(sdk::worker::Error::Refused(_))));
            }
        }
    }
}

fn with_token<T>(message: T, token: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

pub(crate) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Right claims with some changes. `null` removes a claim.
pub(crate) fn claims(changes: &Value) -> Value {
    let mut claims = json!({
        "iss": ISSUER, "aud": "orchestra", "sub": "ada", "tenant": "shop", "roles": ["tenant-admin"],
        "iat": now(), "exp": now() + 900,
    });
    let fields = claims.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    claims
}

/// Each kind of wrong token, with its reason. `elsewhere` is a URL that a token names as the source of its key.
fn wrong_tokens([ed, ec, rsa]: [&Signer; 3], elsewhere: &str) -> Vec<(&'static str, String)> {
    let (right, changed) = (claims(&json!({})), |changes: Value| ed.sign(&claims(&changes)));
    let stranger = Signer::new("EdDSA", "stranger").unwrap();
    let own_key =
        json!({"alg": "EdDSA", "kid": "stranger", "jwk": stranger.jwk(), "jku": elsewhere, "x5u": elsewhere});
    let unsigned = |token: String| format!("{}.", token.rsplit_once('.').unwrap().0);
    let signature = ed.sign(&right).rsplit_once('.').unwrap().1.to_owned();
    vec![
        ("expired", changed(json!({"iat": now() - 600, "exp": now() - 60}))),
        ("not_yet_valid", changed(json!({"nbf": now() + 600}))),
        ("lifetime", changed(json!({"exp": now() + 2 * 86_400}))),
        ("claims", changed(json!({"exp": null}))),
        ("claims", changed(json!({"tenant": null}))),
        ("claims", changed(json!({"sub": null}))),
        ("audience", changed(json!({"aud": "billing"}))),
        ("audience", changed(json!({"aud": ["orchestra", "billing"]}))),
        ("audience", changed(json!({"aud": null}))),
        ("issuer", changed(json!({"iss": "https://id.example"}))),
        ("algorithm", rsa.sign_with_header(&json!({"alg": "RS512", "kid": "rsa"}), &right)),
        ("algorithm", Signer::with_secret(rsa.public_key(), "rsa").sign(&right)),
        ("algorithm", unsigned(ed.sign_with_header(&json!({"alg": "none", "kid": "ed"}), &right))),
        ("unknown_key", stranger.sign(&right)),
        ("unknown_key", stranger.sign_with_header(&own_key, &right)),
        ("unknown_key", ec.sign_with_header(&json!({"alg": "ES256", "kid": "rsa"}), &right)),
        ("signature", stranger.sign_with_header(&json!({"alg": "EdDSA", "kid": "ed"}), &right)),
        ("signature", unsigned(changed(json!({"tenant": "bank"}))) + signature.as_str()),
        ("signature", unsigned(ed.sign(&right))),
        (
            "malformed",
            ed.sign_with_header(&json!({"alg": "EdDSA", "kid": "ed", "crit": ["x"], "x": 1}), &right),
        ),
        ("malformed", "not.a.token".to_owned()),
        ("too_large", changed(json!({"padding": "x".repeat(25_000)}))),
        ("unknown_token", "a-static-token-that-nobody-has".to_owned()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_tokens_get_401_and_only_the_log_has_the_reason() {
    let keys =
        [("EdDSA", "ed"), ("ES256", "ec"), ("RS256", "rsa")].map(|(kind, id)| Signer::new(kind, id).unwrap());
    let site = Site::with_issuer(&keys.each_ref(), "roles = {tenant-admin = ['viewer', 'metrics']}\n").await;
    for (key, door) in keys.iter().flat_map(|key| [(key, 0), (key, 1)]) {
        let token = key.sign(&claims(&json!({})));
        let (_, status) = site.get(door, "/v1/status", &token, "192.0.2.1").await;
        let status: Value = status.parse().unwrap();
        assert_eq!((&status["tenant"], &status["subject"]), (&json!("shop"), &json!("corp:ada")), "{status}");
        site.call(door, &token, "192.0.2.1").await.unwrap();
    }

    let elsewhere = TcpListener::bind(any_port()).unwrap();
    elsewhere.set_nonblocking(true).unwrap();
    let wrong = wrong_tokens(keys.each_ref(), &format!("http://{}/keys", elsewhere.local_addr().unwrap()));
    let answers = async |door: usize, token: &str, client: &str| {
        let status = site.call(door, token, client).await.unwrap_err();
        (site.get(door, "/v1/status", token, client).await, status.code(), status.message().to_owned())
    };
    let refusals = [answers(0, "wrong", "192.0.2.1").await, answers(1, "wrong", "192.0.2.1").await];
    assert!(refusals.iter().all(|((status, _), code, _)| (*status, *code) == (401, Code::Unauthenticated)));
    for (number, (reason, token)) in (100..).zip(&wrong) {
        let client = format!("192.0.2.{number}");
        for (door, refusal) in refusals.iter().enumerate() {
            assert_eq!(&answers(door, token, &client).await, refusal, "{reason}");
        }
        let logged = wait_until("the line of the failure", TIMEOUT, async || {
            site.log().lines().find(|line| line.contains(&client)).map(str::to_owned)
        });
        let line = logged.await.unwrap();
        assert!(line.contains(&format!("reason={reason} ")), "{reason}: {line}");
    }
    let log = site.log();
    assert_eq!(log.matches("192.0.2.100").count(), 1, "four failures of one kind are logged once");
    assert!(wrong.iter().all(|(_, token)| !log.contains(token)));
    assert!(elsewhere.accept().is_err(), "a token has made the node send a request");
    let (_, metrics) = site.get(0, "/metrics", &keys[0].sign(&claims(&json!({}))), "192.0.2.1").await;
    assert!(metrics.contains("orchestra_auth_failures_total{reason=\"expired\"}"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_behind_a_router_is_limited_for_its_own_failures_only() {
    let key = Signer::new("EdDSA", "ed").unwrap();
    let site = Site::with_issuer(&[&key], "[auth]\nfailures_per_minute = 2\n").await;
    let [known, new, wrong] = [json!({}), json!({"sub": "bo"}), json!({"aud": "billing"})]
        .map(|changes| key.sign(&claims(&changes)));
    let (guesser, other) = ("192.0.2.1", "192.0.2.2");
    for (token, client, expected) in [
        (&known, guesser, 200),
        (&wrong, guesser, 401),
        (&wrong, guesser, 401),
        (&wrong, guesser, 429),
        (&new, guesser, 429),
        (&known, guesser, 200),
        (&new, other, 200),
    ] {
        let (status, body) = site.get(1, "/v1/status", token, client).await;
        assert_eq!(status, expected, "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_end_when_their_jwt_expires() {
    let key = Signer::new("EdDSA", "ed").unwrap();
    let site = Site::with_issuer(&[&key], "leeway_seconds = 0\n").await;
    let expires = now() + 8;
    let token = key.sign(&claims(&json!({"exp": expires})));
    let ended = site.open_streams(&token).await;
    timeout(TIMEOUT, ended).await.expect("the streams end");
    assert!(now() >= expires);
    assert_eq!(site.get(1, "/v1/status", &token, "192.0.2.1").await.0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn static_tokens_have_hashes_roles_and_expiry_and_follow_their_files() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("token");
    let (old, new) = ("the-old-token-of-shop", "the-new-token-of-shop");
    std::fs::write(&file, old).unwrap();
    let hashed = |token: &str, lines: &str| {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, token.as_bytes());
        let hex: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        format!("[[tokens]]\ntenant = 'shop'\ntoken_sha256 = '{hex}'\n{lines}")
    };
    let config = [
        "[[tokens]]\ntenant = 'shop'\ntoken_env = 'SHOP'\n".to_owned(),
        hashed("of-reports", "subject = 'reports'\nroles = ['viewer']\nexpires = 2100-01-01T00:00:00Z\n"),
        hashed("of-last-year", "expires = 2020-01-01T00:00:00Z\n"),
    ];
    let site =
        Site::start(temp, (&config.concat(), ""), &[("SHOP_FILE", file.to_str().unwrap())], None).await;
    let status = async |token: &str| site.get(1, "/v1/status", token, "192.0.2.1").await;
    let reports: Value = status("of-reports").await.1.parse().unwrap();
    assert_eq!((&reports["subject"], &reports["roles"]), (&json!("reports"), &json!(["viewer"])));
    assert_eq!(status("of-last-year").await.0, 401);

    let ended = site.open_streams(old).await;
    std::fs::write(&file, "short").unwrap();
    let warned =
        wait_until("a warning", TIMEOUT, async || site.log().contains("keeping the current").then_some(()));
    warned.await.unwrap();
    assert_eq!(status(old).await.0, 200);
    std::fs::write(&file, new).unwrap();
    timeout(TIMEOUT, ended).await.expect("the streams end");
    assert_eq!((status(old).await.0, status(new).await.0), (401, 200));
}

/// The command line, with a client certificate and no token.
fn holder(ca: &Path, (cert, key): (&Path, &Path)) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.env("ORCHESTRA_CA", ca).env("ORCHESTRA_CLIENT_CERT", cert).env("ORCHESTRA_CLIENT_KEY", key);
    command.env_remove("ORCHESTRA_TOKEN");
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_identify_clients_at_nodes_and_through_routers() {
    let temp = tempfile::tempdir().unwrap();
    let authority = Authority::new(&temp.path().join("certs")).unwrap();
    authority.issue(0, Duration::from_secs(3_600)).unwrap();
    let [worker, viewer, stranger] =
        [("w", "spiffe://corp/worker"), ("v", "viewer.example"), ("s", "other.example")]
            .map(|(name, san)| authority.issue_client(name, san).unwrap());
    let ca = authority.ca_path();
    let node = "[auth]\nrouter_secret_env = 'ROUTER_SECRET'\n[auth.certificates]\n\
                'spiffe://corp/worker' = {tenant = 'shop', roles = ['worker']}\n\
                'viewer.example' = {tenant = 'shop', roles = ['viewer']}\n";
    let router = format!("ca = {ca:?}\nsecret_env = 'ROUTER_SECRET'\n");
    let env = [("ROUTER_SECRET", "the-secret-of-routers-and-their-nodes")];
    let site = Site::start(temp, (node, &router), &env, Some(&authority)).await;

    for (door, (http, grpc)) in site.doors.iter().enumerate() {
        let name = format!("at-door-{door}");
        let mut command = holder(&ca, (&worker.0, &worker.1));
        command.args(["run-worker", "--endpoints", grpc, "--queue", "q", "--name", &name, "--", "cat"]);
        let _worker = Daemon::spawn(command.stdout(Stdio::null())).unwrap();
        let list = |cert: &Path, key: &Path| {
            let mut command = holder(&ca, (cert, key));
            let output =
                command.args(["workers", "list", "--url", http, "--output", "json"]).output().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        let listed = wait_until("the worker", TIMEOUT, async || {
            list(&viewer.0, &viewer.1).contains(&name).then_some(())
        });
        listed.await.unwrap();
        assert!(list(&worker.0, &worker.1).contains("needs the right queues.read"));
        assert!(list(&stranger.0, &stranger.1).contains("with a valid token"));

        // Names and fingerprints are public, so saying them proves nothing.
        let claimed = "Certificate a-guess-at-the-secret-of-the-routers ab12 viewer.example";
        let request = || site.http.get(format!("{http}/v1/status"));
        assert_eq!(request().header("authorization", claimed).send().await.unwrap().status(), 401);
        assert_eq!(request().send().await.unwrap().status(), 401);
    }
}

#[tokio::test]
async fn an_mcp_client_without_a_token_learns_where_to_sign_in() {
    const PATH: &str = "/.well-known/oauth-protected-resource/mcp";
    let env = [("JWT_SECRET", "a-secret-of-the-issuers-that-is-long-enough-for-any-of-the-hashes")];
    for (issuers, expected) in
        [(["billing", ISSUER], Some([ISSUER])), (["billing", "http://id.example"], None)]
    {
        let table = |(name, issuer): (&str, &str)| {
            format!(
                "[auth.jwt.{name}]\nissuer = '{issuer}'\naudience = 'orchestra'\nsecret_env = 'JWT_SECRET'\n"
            )
        };
        let config: String = ["a", "b"].into_iter().zip(issuers).map(table).collect();
        let site = Site::start(tempfile::tempdir().unwrap(), (&config, ""), &env, None).await;
        for (url, _) in &site.doors {
            let response = site.http.get(format!("{url}{PATH}")).send().await.unwrap();
            assert_eq!(response.status().as_u16(), if expected.is_some() { 200 } else { 404 }, "{url}");
            let metadata: Value = response.json().await.unwrap();
            assert_eq!(metadata["authorization_servers"], json!(expected));
            assert_eq!(metadata["resource"], json!(expected.map(|_| format!("{url}/mcp"))));
        }
    }
}
