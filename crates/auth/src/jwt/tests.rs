//! Claims, keys and their rotation. The command line's tests have the matrix of wrong tokens.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde_json::{Value, json};
use testkit::Signer;
use tokio::net::TcpListener;

use crate::{
    IssuerOptions, KeySource, Options, Presented, Right, Tenancy, Tokens, check_url,
    fixture::{START, bearer, claims, issuer, options, presented, set_clock, verdict},
};

const URL: &str = "https://id.example/";
const SECRET: &str = "a secret of more than thirty-two bytes";

fn with_secret(change: impl FnOnce(&mut IssuerOptions)) -> Tokens {
    let mut issuer = issuer(URL, KeySource::Secret(Box::new(|| Ok(SECRET.to_owned()))), "HS256");
    change(&mut issuer);
    Tokens::new(Options { issuers: vec![issuer], ..options() }).unwrap()
}

fn token(changes: &Value) -> String {
    Signer::with_secret(SECRET.as_bytes(), "any").sign(&claims(URL, changes))
}

/// An issuer on loopback, with discovery.
#[derive(Clone)]
struct Published {
    url: String,
    /// Its answer to a request for keys, and how often it has given one.
    state: Arc<Mutex<(Value, usize)>>,
}

impl Published {
    async fn start(keys: &[&Signer]) -> (Self, Tokens) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let published =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), state: Arc::default() };
        published.publish(keys);
        let served = published.clone();
        let routes =
            axum::Router::new().fallback(move |uri: http::Uri| std::future::ready(served.answer(uri.path())));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let issuer = issuer(&published.url, KeySource::Published { url: None, ca: None }, "EdDSA");
        (published, Tokens::new(Options { issuers: vec![issuer], ..options() }).unwrap())
    }

    fn answer(&self, path: &str) -> String {
        if path == "/.well-known/openid-configuration" {
            return json!({"issuer": self.url, "jwks_uri": format!("{}/keys", self.url)}).to_string();
        }
        let mut state = self.state.lock();
        state.1 += 1;
        state.0.to_string()
    }

    fn publish(&self, keys: &[&Signer]) {
        let keys: Vec<Value> = keys.iter().map(|key| key.jwk()).collect();
        self.state.lock().0 = json!({"keys": keys});
    }

    fn fetches(&self) -> usize {
        self.state.lock().1
    }

    fn token(&self, key: &Signer) -> String {
        key.sign(&claims(&self.url, &json!({})))
    }
}

/// Lets the pause between two fetches pass. Time must run during a fetch, or its timeout would elapse at once.
async fn pass_half_a_minute() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(30)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn claims_are_checked_at_their_limits() {
    let tokens = with_secret(|_| ());
    for (changes, expected) in [
        (json!({"iat": START - 600, "exp": START - 29}), "accepted"),
        (json!({"iat": START - 600, "exp": START - 30}), "expired"),
        (json!({"nbf": START + 30}), "accepted"),
        (json!({"nbf": START + 31}), "not_yet_valid"),
        (json!({"iat": START + 31}), "not_yet_valid"),
        (json!({"nbf": 0, "exp": START + 3_630}), "accepted"),
        (json!({"exp": START + 3_631}), "lifetime"),
        (json!({"exp": 1_800_000_600.5}), "accepted"),
        (json!({"iat": "yesterday"}), "claims"),
        (json!({"iat": -1}), "claims"),
        (json!({"iat": 1e300}), "claims"),
        (json!({"aud": ["account", "orchestra"]}), "accepted"),
        (json!({"aud": ["account"]}), "audience"),
        (json!({"aud": []}), "audience"),
        (json!({"aud": null}), "audience"),
        (json!({"iss": [URL]}), "issuer"),
        (json!({"sub": ""}), "claims"),
        (json!({"tenant": "a\u{0}b"}), "claims"),
        (json!({"tenant": "t".repeat(129)}), "claims"),
        (json!({"tenant": ["shop"]}), "claims"),
        (json!({"roles": ["viewer", 1]}), "claims"),
    ] {
        assert_eq!(verdict(&tokens, &token(&changes)).await, expected, "{changes}");
    }
}

#[tokio::test]
async fn a_client_stands_for_the_audience_only_in_access_tokens_that_name_no_api() {
    let tokens = with_secret(|issuer| issuer.rules.other_audiences.clear());
    for (changes, expected) in [
        (json!({"token_use": "access", "client_id": "orchestra", "aud": null}), "accepted"),
        (json!({"token_use": "access", "client_id": "dashboard", "aud": null}), "accepted"),
        (json!({"token_use": "access", "client_id": "billing", "aud": null}), "audience"),
        (json!({"token_use": "access", "client_id": "orchestra", "aud": "billing"}), "audience"),
        (json!({"token_use": "access", "client_id": "orchestra", "aud": "account"}), "audience"),
        (json!({"token_use": "id"}), "claims"),
        (json!({"client_id": "orchestra", "azp": "orchestra", "aud": null}), "audience"),
        (json!({"typ": "Bearer", "azp": "orchestra", "aud": "account"}), "accepted"),
        (json!({"typ": "Bearer", "azp": "dashboard", "aud": null}), "accepted"),
        (json!({"typ": "Bearer", "azp": "billing", "aud": ["orchestra", "account"]}), "accepted"),
        (json!({"typ": "Bearer", "azp": "billing", "aud": "account"}), "audience"),
        (json!({"typ": "Bearer", "azp": "orchestra", "aud": ["billing", "account"]}), "audience"),
        (json!({"typ": "Bearer", "aud": "account"}), "audience"),
        (json!({"typ": "ID", "azp": "orchestra"}), "claims"),
        (json!({"typ": "Logout"}), "claims"),
        (json!({"aud": ["orchestra", "account"]}), "audience"),
    ] {
        assert_eq!(verdict(&tokens, &token(&changes)).await, expected, "{changes}");
    }
}

#[tokio::test]
async fn roles_are_found_below_names_with_dots_and_missed_where_they_are_left_out() {
    let tokens =
        with_secret(|issuer| issuer.rules.roles_claim = "resource_access.api.example.roles".to_owned());
    let clients = json!({"api": {"roles": ["operator"]}, "api.example": {"roles": ["viewer"]}});
    let holder = bearer(&tokens, &token(&json!({"resource_access": clients}))).await.unwrap();
    assert_eq!(holder.principal.roles.join(" "), "viewer");

    let by_groups = with_secret(|issuer| issuer.rules.roles_claim = "groups".to_owned());
    for overage in [json!({"_claim_names": {"groups": "src1"}}), json!({"hasgroups": true})] {
        assert_eq!(verdict(&by_groups, &token(&overage)).await, "claims");
        assert_eq!(verdict(&tokens, &token(&overage)).await, "accepted");
    }
}

#[tokio::test]
async fn a_known_token_expires() {
    let (tokens, token) = (with_secret(|_| ()), token(&json!({})));
    let stream = bearer(&tokens, &token).await.unwrap();
    set_clock(START + 629);
    let again = bearer(&tokens, &token).await.unwrap();
    assert!(Arc::ptr_eq(&stream.principal, &again.principal), "it is verified only once");
    assert!(tokens.is_valid(&stream));
    set_clock(START + 630);
    assert_eq!((verdict(&tokens, &token).await, tokens.is_valid(&stream)), ("expired", false));
}

#[tokio::test]
async fn an_issuer_gives_roles_of_the_cluster_only_through_the_configuration() {
    let scopes = token(&json!({"roles": ["viewer", "cluster-admin", "auditor", "legacy"]}));
    let principal = bearer(&with_secret(|_| ()), &scopes).await.unwrap().principal;
    assert_eq!((&*principal.subject, principal.roles.join(" ").as_str()), ("corp:ada", "viewer"));
    let nobody = bearer(&with_secret(|_| ()), &token(&json!({}))).await.unwrap().principal;
    assert_eq!(nobody.grant.rights().count(), 0);

    let mapped = with_secret(|issuer| {
        issuer.rules.roles_claim = "realm.groups".to_owned();
        issuer.rules.roles = BTreeMap::from([("sre".to_owned(), vec!["metrics".to_owned()])]);
    });
    let groups = token(&json!({"realm": {"groups": ["sre", "developer"]}}));
    let principal = bearer(&mapped, &groups).await.unwrap().principal;
    assert_eq!(principal.grant.rights().collect::<Vec<_>>(), [Right::MetricsRead]);
}

#[tokio::test]
async fn only_scopes_are_split_and_only_at_spaces() {
    for (claim, text, is_admin) in [
        ("groups", "admins", true),
        ("groups", "former admins", false),
        ("roles", "admins ", false),
        ("scope", "openid admins", true),
        ("scp", "openid admins", true),
        ("scope", "former\u{a0}admins", false),
    ] {
        let tokens = with_secret(|issuer| {
            issuer.rules.roles_claim = claim.to_owned();
            issuer.rules.roles = BTreeMap::from([("admins".to_owned(), vec!["tenant-admin".to_owned()])]);
        });
        let principal = bearer(&tokens, &token(&json!({claim: text}))).await.unwrap().principal;
        assert_eq!(principal.has(Right::TokensWrite), is_admin, "{claim}: {text}");
    }
}

#[tokio::test]
async fn an_issuer_can_be_confined_to_tenants() {
    let fixed = with_secret(|issuer| issuer.rules.tenancy = Tenancy::Fixed("lab".to_owned()));
    assert_eq!(bearer(&fixed, &token(&json!({}))).await.unwrap().principal.tenant, "lab");
    let tenancy =
        Tenancy::Claimed { claim: "https://id.example/org".to_owned(), allowed: vec!["lab".to_owned()] };
    let listed = with_secret(|issuer| issuer.rules.tenancy = tenancy);
    for (tenant, expected) in [("lab", "accepted"), ("shop", "claims")] {
        assert_eq!(verdict(&listed, &token(&json!({"https://id.example/org": tenant}))).await, expected);
    }
}

#[tokio::test]
async fn an_address_with_too_many_failures_keeps_only_its_known_tokens() {
    let tokens = with_secret(|_| ());
    let (known, new, wrong) = (token(&json!({})), token(&json!({"sub": "bo"})), token(&json!({"aud": "x"})));
    let mut statuses = Vec::new();
    for token in [&known, &wrong, &wrong, &wrong, &wrong, &new, &known] {
        let header = format!("Bearer {token}");
        let found = tokens.authenticate(Presented { is_limited: true, ..presented(Some(&header)) }).await;
        statuses.push(found.map_or_else(|failure| failure.refusal().code.status, |_| 200));
    }
    assert_eq!(statuses, [200, 401, 401, 401, 429, 429, 200]);
}

#[tokio::test]
async fn unknown_keys_cause_one_fetch_in_half_a_minute() {
    let [old, new] = ["old", "new"].map(|id| Signer::new("EdDSA", id).unwrap());
    let (issuer, tokens) = Published::start(&[&old]).await;
    let first = issuer.token(&old);
    let verdicts = futures_util::future::join_all([(); 8].map(|()| verdict(&tokens, &first))).await;
    assert_eq!((verdicts, issuer.fetches()), (vec!["accepted"; 8], 1));
    let stream = bearer(&tokens, &first).await.unwrap();

    issuer.publish(&[&new]);
    assert_eq!((verdict(&tokens, &issuer.token(&new)).await, issuer.fetches()), ("unknown_key", 1));
    pass_half_a_minute().await;
    assert_eq!((verdict(&tokens, &issuer.token(&new)).await, issuer.fetches()), ("accepted", 2));
    // The old key is withdrawn, and with it what it has signed.
    assert_eq!((verdict(&tokens, &first).await, tokens.is_valid(&stream)), ("unknown_key", false));
}

#[tokio::test]
async fn keys_are_trusted_for_a_day_without_their_issuer() {
    let key = Signer::new("EdDSA", "key").unwrap();
    let (issuer, tokens) = Published::start(&[&key]).await;
    assert_eq!(verdict(&tokens, &issuer.token(&key)).await, "accepted");
    issuer.publish(&[]);
    set_clock(START + 86_399);
    assert_eq!(verdict(&tokens, &issuer.token(&key)).await, "accepted");
    set_clock(START + 86_400);
    pass_half_a_minute().await;
    assert_eq!((verdict(&tokens, &issuer.token(&key)).await, issuer.fetches()), ("issuer_unavailable", 2));
    issuer.publish(&[&key]);
    pass_half_a_minute().await;
    assert_eq!(verdict(&tokens, &issuer.token(&key)).await, "accepted");
}

#[tokio::test]
async fn discovery_has_to_name_the_configured_issuer() {
    let key = Signer::new("EdDSA", "key").unwrap();
    let (published, _) = Published::start(&[&key]).await;
    let url = format!("{}/", published.url);
    let issuers = vec![issuer(&url, KeySource::Published { url: None, ca: None }, "EdDSA")];
    let tokens = Tokens::new(Options { issuers, ..options() }).unwrap();
    let token = key.sign(&claims(&url, &json!({})));
    assert_eq!((verdict(&tokens, &token).await, published.fetches()), ("issuer_unavailable", 0));
}

#[test]
fn unusable_keys_are_refused_at_the_start() {
    let temp = tempfile::tempdir().unwrap();
    let refusal =
        |keys| Tokens::new(Options { issuers: vec![issuer(URL, keys, "HS256")], ..options() }).unwrap_err();
    let file = temp.path().join("keys.json");
    assert!(refusal(KeySource::File(file.clone())).contains("keys.json"));
    let published_secret = json!({"keys": [Signer::with_secret(SECRET.as_bytes(), "k").jwk()]});
    std::fs::write(&file, published_secret.to_string()).unwrap();
    assert!(refusal(KeySource::File(file)).contains("with a public key"));
    assert!(refusal(KeySource::Secret(Box::new(|| Ok("short".to_owned())))).contains("at least 32 bytes"));
}

#[test]
fn keys_travel_in_the_clear_only_on_loopback() {
    for url in ["https://id.example/keys", "http://127.0.0.1:1/", "http://[::1]/", "http://localhost/"] {
        assert!(check_url(url).is_ok(), "{url}");
    }
    for url in
        ["http://id.example/", "http://localhost.example/", "https://a:b@id.example/", "file:///k", "id"]
    {
        assert!(check_url(url).is_err(), "{url}");
    }
}
