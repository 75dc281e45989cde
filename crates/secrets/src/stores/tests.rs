//! The clients against imitations on loopback. Each test gives its stores a URL, dummy credentials and an environment
//! of their own, so that none looks for credentials elsewhere. `make suite NAME=secrets` runs a real Vault and moto.

use axum::http::{HeaderMap, StatusCode, Uri};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use google_cloud_auth::credentials::service_account::{self, AccessSpecifier};
use serde_json::json;

use super::*;
use crate::reference::Reference;

/// A request that the imitation has received.
#[derive(Clone)]
struct Received {
    path: String,
    headers: HeaderMap,
    body: Value,
}

impl Received {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

struct Imitation {
    url: String,
    received: Arc<Mutex<Vec<Received>>>,
    runtime: Runtime,
}

impl Imitation {
    fn start(answer: impl Fn(&Received) -> (u16, Value) + Send + Sync + 'static) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", 0))).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (received, answer) = (Arc::new(Mutex::new(Vec::new())), Arc::new(answer));
        let log = Arc::clone(&received);
        let handler = move |uri: Uri, headers: HeaderMap, body: String| {
            let body = serde_json::from_str(&body).unwrap_or(Value::Null);
            let request = Received { path: uri.path().to_owned(), headers, body };
            let (status, body) = answer(&request);
            log.lock().push(request);
            std::future::ready((StatusCode::from_u16(status).unwrap(), body.to_string()))
        };
        runtime.spawn(async move { axum::serve(listener, axum::Router::new().fallback(handler)).await });
        Self { url, received, runtime }
    }

    /// Stores that all lead here.
    fn stores(&self, options: Options, variables: &[(&str, &str)]) -> Stores {
        let url = || Some(self.url.clone());
        let options = Options {
            refresh: Duration::from_millis(20),
            vault: VaultOptions { url: url(), ..options.vault },
            aws_secrets_url: url(),
            aws_kms_url: url(),
            gcp_url: url(),
            ..options
        };
        let dummies = [
            ("VAULT_TOKEN", "dummy-token"),
            ("AWS_ACCESS_KEY_ID", "dummy-id"),
            ("AWS_SECRET_ACCESS_KEY", "dummy-key"),
        ];
        let variables =
            dummies.iter().chain(variables).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Stores::new(options, variables.collect(), Redactor::default())
    }

    fn requests(&self, path: &str) -> Vec<Received> {
        self.received.lock().iter().filter(|request| request.path == path).cloned().collect()
    }

    fn until(&self, what: &str, condition: impl Fn() -> bool) {
        for _ in 0..6_000 {
            if condition() {
                return;
            }
            self.runtime.block_on(async { tokio::time::sleep(Duration::from_millis(10)).await });
        }
        panic!("waited a minute for {what}");
    }
}

fn stored(reference: &str) -> Stored {
    let Ok(Reference::Stored(stored)) = Reference::parse(reference) else { panic!("{reference}") };
    stored
}

fn read(stores: &Stores, reference: &str) -> Result<String, Error> {
    stores.read(&stored(reference))
}

const KEY: &str = "secret://vault/kv/app#key";
const KEY_PATH: &str = "/v1/kv/data/app";

fn kv(value: &str) -> (u16, Value) {
    (200, json!({"data": {"data": {"key": value, "number": 7}}}))
}

/// A Vault whose answer a test can change.
fn changing_vault() -> (Imitation, Arc<Mutex<(u16, Value)>>) {
    let answer = Arc::new(Mutex::new(kv("canary-1")));
    let current = Arc::clone(&answer);
    (Imitation::start(move |_| current.lock().clone()), answer)
}

#[test]
fn a_value_is_refreshed_and_outlasts_an_outage_but_not_its_deletion() {
    let (vault, answer) = changing_vault();
    let stores = vault.stores(Options::default(), &[("VAULT_NAMESPACE", "team")]);
    assert_eq!(read(&stores, KEY).unwrap(), "canary-1");
    let first = &vault.requests(KEY_PATH)[0];
    assert_eq!((first.header("x-vault-token"), first.header("x-vault-namespace")), ("dummy-token", "team"));

    *answer.lock() = kv("canary-2");
    vault.until("the new value", || read(&stores, KEY).unwrap() == "canary-2");
    let redacted = stores.clients.context.redactor.redact("canary-1 canary-2 dummy-token");
    assert_eq!(redacted, "[redacted] [redacted] [redacted]");

    for outage in
        [(503, json!({"errors": ["sealed"]})), (403, json!({})), (404, Value::Null), (200, Value::Null)]
    {
        *answer.lock() = outage;
        let before = vault.requests(KEY_PATH).len();
        vault.until("further requests", || vault.requests(KEY_PATH).len() > before + 2);
        assert_eq!(read(&stores, KEY).unwrap(), "canary-2");
        assert!(stores.check(&stored(KEY)).unwrap_err().is_unavailable);
    }
    *answer.lock() = (404, json!({"errors": []}));
    vault.until("the deletion", || read(&stores, KEY).is_err_and(|error| !error.is_unavailable));
}

#[test]
fn a_value_that_is_too_old_is_unavailable_until_the_store_returns() {
    let (vault, answer) = changing_vault();
    let stores = vault.stores(Options { stale_max: Duration::from_millis(100), ..Options::default() }, &[]);
    assert_eq!(read(&stores, KEY).unwrap(), "canary-1");
    *answer.lock() = (503, json!({"errors": ["no way for dummy-token"]}));
    vault.until("the value to be too old", || read(&stores, KEY).is_err());
    let message = format!("{KEY}: the store returned 503 Service Unavailable: no way for [redacted]");
    assert_eq!(read(&stores, KEY), Err(Error::unavailable(message)));
    *answer.lock() = kv("canary-2");
    vault.until("the store to return", || read(&stores, KEY).is_ok());
}

#[test]
fn a_pod_logs_in_renews_its_token_and_replaces_one_that_is_refused() {
    let logins = Mutex::new(0);
    let vault = Imitation::start(move |request| match request.path.as_str() {
        "/v1/auth/k8s/login" => {
            let mut count = logins.lock();
            *count += 1;
            let token = format!("token-{}", *count);
            (200, json!({"auth": {"client_token": token, "lease_duration": 1, "renewable": true}}))
        }
        _ if request.header("x-vault-token") == "token-1" => (403, json!({"errors": ["permission denied"]})),
        _ => kv("canary-1"),
    });
    let login = Login::Kubernetes { mount: "k8s".into(), role: "node".into(), jwt: "JWT".into() };
    let options = Options {
        vault: VaultOptions { login: Some(login), ..VaultOptions::default() },
        ..Options::default()
    };
    let stores = vault.stores(options, &[("JWT", "dummy-jwt")]);
    assert_eq!(read(&stores, KEY).unwrap(), "canary-1");
    let renewals = || vault.requests("/v1/auth/token/renew-self");
    vault
        .until("a renewal", || renewals().iter().any(|request| request.header("x-vault-token") == "token-2"));
    let logins: Vec<Value> =
        vault.requests("/v1/auth/k8s/login").into_iter().map(|request| request.body).collect();
    assert_eq!(logins, vec![json!({"role": "node", "jwt": "dummy-jwt"}); 2]);
}

fn approle(secret_id: &str) -> Options {
    let login =
        Login::AppRole { mount: "approle".into(), role_id: "node".into(), secret_id: secret_id.into() };
    Options { vault: VaultOptions { login: Some(login), ..VaultOptions::default() }, ..Options::default() }
}

const LOGIN_PATH: &str = "/v1/auth/approle/login";

#[test]
fn a_refused_secret_id_is_sent_once_for_all_secrets_but_again_after_an_outage() {
    let outages = Mutex::new(vec![503, 429, 500]);
    let vault = Imitation::start(move |request| {
        if request.path != LOGIN_PATH {
            return kv("canary-1");
        }
        let outage = outages.lock().pop();
        match outage {
            Some(status) => (status, json!({"errors": ["not now"]})),
            None if request.body["secret_id"] == "right-id" => {
                (200, json!({"auth": {"client_token": "token-1"}}))
            }
            None => (400, json!({"errors": ["invalid role or secret ID"]})),
        }
    });
    let directory = tempfile::tempdir().unwrap();
    let (file, next) = (directory.path().join("id"), directory.path().join("next"));
    std::fs::write(&file, "wrong-id").unwrap();
    std::fs::write(&next, "right-id").unwrap();
    let stores = vault.stores(approle("ID"), &[("ID_FILE", file.to_str().unwrap())]);
    let secrets: Vec<String> = (0..6).map(|number| format!("secret://vault/kv/app{number}#key")).collect();
    let rests =
        |secret: &String| read(&stores, secret).is_err_and(|error| error.message.contains("replace it"));
    vault.until("the refusal", || secrets.iter().all(rests));
    assert_eq!(vault.requests(LOGIN_PATH).len(), 4);
    std::fs::rename(&next, &file).unwrap();
    vault.until("all secrets", || secrets.iter().all(|secret| read(&stores, secret).is_ok()));
    assert_eq!(vault.requests(LOGIN_PATH).len(), 5);
}

#[test]
fn a_path_that_the_policy_denies_does_not_use_up_the_secret_id() {
    let vault = Imitation::start(|request| match request.path.as_str() {
        KEY_PATH => (403, json!({"errors": ["permission denied"]})),
        _ => (200, json!({"auth": {"client_token": "token-1"}})),
    });
    let stores = vault.stores(approle("ID"), &[("ID", "right-id")]);
    assert!(read(&stores, KEY).unwrap_err().message.contains("permission denied"));
    vault.until("further requests", || vault.requests(KEY_PATH).len() > 3);
    assert_eq!(vault.requests(LOGIN_PATH).len(), 1);
}

#[test]
fn a_standby_passes_the_login_and_the_read_on_to_the_active_node() {
    let mut vault = Imitation::start(|request| match request.path.as_str() {
        LOGIN_PATH => (200, json!({"auth": {"client_token": "token-1"}})),
        _ => kv("canary-1"),
    });
    let listener = vault.runtime.block_on(tokio::net::TcpListener::bind(("127.0.0.1", 0))).unwrap();
    let active = std::mem::replace(&mut vault.url, format!("http://{}", listener.local_addr().unwrap()));
    let standby = move |uri: Uri, _body: String| {
        std::future::ready(axum::response::Redirect::temporary(&format!("{active}{}", uri.path())))
    };
    vault.runtime.spawn(async move { axum::serve(listener, axum::Router::new().fallback(standby)).await });
    let stores = vault.stores(approle("ID"), &[("ID", "right-id")]);
    assert_eq!(read(&stores, KEY).unwrap(), "canary-1");
    assert_eq!(vault.requests(LOGIN_PATH)[0].body["secret_id"], "right-id");
    assert_eq!(vault.requests(KEY_PATH)[0].header("x-vault-token"), "token-1");
}

#[test]
fn no_other_redirect_gets_the_credentials_for_vault() {
    let follows = |status: u16, previous: &[&str], next: &str| {
        let previous: Vec<reqwest::Url> = previous.iter().map(|url| url.parse().unwrap()).collect();
        vault::leads_to_active_node(StatusCode::from_u16(status).unwrap(), &previous, &next.parse().unwrap())
    };
    let (standby, active) = ("https://a.example/v1/kv", "https://b.example/v1/kv");
    assert!(follows(307, &[standby], active));
    assert!(!follows(302, &[standby], active));
    assert!(!follows(307, &[standby, active], standby));
    assert!(!follows(307, &[standby], "https://b.example/login"));
    assert!(!follows(307, &[standby], "http://127.0.0.1/v1/kv"));
    assert!(!follows(307, &["http://127.0.0.1/v1/kv"], "http://b.example/v1/kv"));
}

#[test]
fn regions_have_their_own_hosts() {
    let domains = ["eu-west-1", "us-gov-west-1", "cn-north-1", "eusc-de-east-1"].map(aws::domain);
    assert_eq!(domains, ["amazonaws.com", "amazonaws.com", "amazonaws.com.cn", "amazonaws.eu"]);
    let regional = gcp::url_of("projects/p/locations/europe-west3/secrets/s/versions/1");
    assert_eq!(regional, "https://secretmanager.europe-west3.rep.googleapis.com");
    assert_eq!(
        gcp::url_of("projects/p/secrets/locations/versions/1"),
        "https://secretmanager.googleapis.com"
    );
}

#[test]
fn mistakes_are_named_without_a_value() {
    let (vault, _) = changing_vault();
    let stores = vault.stores(Options::default(), &[]);
    for (reference, expected) in [
        ("secret://vault/kv/app#other", "the secret has no field other"),
        ("secret://vault/kv/app#number", "the field number is not a string"),
        ("secret://aws/name", "set secrets.aws.region or AWS_REGION"),
        ("secret://aws/arn:aws:secretsmanager:a.b/:1:secret:a", "expected a region"),
    ] {
        let Error { message, is_unavailable } = read(&stores, reference).unwrap_err();
        assert!(message.starts_with(reference) && message.contains(expected), "{message}");
        assert!(!is_unavailable && !message.contains("canary"), "{message}");
    }
    let circular = vault.stores(Options::default(), &[("VAULT_TOKEN", KEY)]);
    assert!(read(&circular, KEY).unwrap_err().message.contains("in a variable or a file"));
    let broken = vault.stores(Options::default(), &[("AWS_ACCESS_KEY_ID", "dummy\n"), ("AWS_REGION", "a")]);
    assert!(read(&broken, "secret://aws/name").unwrap_err().message.contains("line break"));
    for url in ["vault:8200", "http://vault.example", "https://a:b@vault.example", "https://vault.example?a"]
    {
        assert!(check_url(url).is_err(), "{url}");
    }
}

#[test]
fn requests_to_aws_are_signed_for_their_service_and_region() {
    let aws = Imitation::start(|request| match request.header("x-amz-target") {
        "secretsmanager.GetSecretValue" if request.body["SecretId"] == "gone" => {
            (400, json!({"__type": "ResourceNotFoundException"}))
        }
        "secretsmanager.GetSecretValue" => (200, json!({"SecretString": r#"{"key": "canary-1"}"#})),
        "TrentService.Encrypt" => (200, json!({"CiphertextBlob": STANDARD.encode("wrapped")})),
        _ => (400, json!({"__type": "InvalidCiphertextException"})),
    });
    let stores = aws.stores(Options::default(), &[("AWS_REGION", "eu-west-1")]);
    let reference = "secret://aws/arn:aws:secretsmanager:us-east-2:123456789012:secret:a#key";
    assert_eq!(read(&stores, reference).unwrap(), "canary-1");
    assert!(!read(&stores, "secret://aws/gone").unwrap_err().is_unavailable);
    let key = Place::Kms { id: "alias/a".into() };
    assert_eq!(aws.runtime.block_on(stores.transform(&key, Direction::Wrap, b"key")).unwrap(), b"wrapped");
    let error = aws.runtime.block_on(stores.transform(&key, Direction::Unwrap, b"other")).unwrap_err();
    assert!(error.contains("InvalidCiphertextException"), "{error}");
    let requests = aws.requests("/");
    for scope in ["us-east-2/secretsmanager", "eu-west-1/secretsmanager", "eu-west-1/kms"] {
        let is_signed = |request: &Received| {
            let header = request.header("authorization");
            header.starts_with("AWS4-HMAC-SHA256 Credential=dummy-id/") && header.contains(scope)
        };
        assert!(requests.iter().any(is_signed), "{scope}");
    }
}

#[test]
fn a_service_account_reads_a_secret_of_gcp() {
    let path = "/v1/projects/p/secrets/s/versions/latest:access";
    let gcp = Imitation::start(move |request| match request.path.as_str() {
        found if found == path => (200, json!({"payload": {"data": STANDARD.encode("canary-1\n")}})),
        _ => (400, json!({"error": {"status": "FAILED_PRECONDITION", "message": "is in DISABLED state"}})),
    });
    // A service account signs its own tokens, so it asks nobody for one.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap().serialize_pem();
    let account = json!({"type": "service_account", "private_key": key, "private_key_id": "1",
        "client_email": "a@b.example", "project_id": "p"});
    let account = service_account::Builder::new(account)
        .with_access_specifier(AccessSpecifier::from_scopes([gcp::SCOPE]));
    let stores = gcp.stores(Options::default(), &[]);
    // The default credentials would come from the environment of the process.
    *stores.clients.gcp.credentials.lock() = Some(gcp.runtime.block_on(async { account.build().unwrap() }));

    let version = "secret://gcp/projects/p/secrets/s/versions";
    assert_eq!(read(&stores, &format!("{version}/latest")).unwrap(), "canary-1");
    let first = &gcp.requests(path)[0];
    let claims = URL_SAFE_NO_PAD.decode(first.header("authorization").split('.').nth(1).unwrap()).unwrap();
    let claims: Value = serde_json::from_slice(&claims).unwrap();
    assert_eq!(claims["iss"], "a@b.example");
    assert_eq!(claims["scope"], "https://www.googleapis.com/auth/cloud-platform");
    for (suffix, expected) in [("1", "DISABLED"), ("latest#key", "not a JSON object")] {
        let Error { message, is_unavailable } = read(&stores, &format!("{version}/{suffix}")).unwrap_err();
        assert!(message.contains(expected) && !is_unavailable, "{message}");
    }
}
