use std::collections::BTreeMap;

use api::{Right, session_tokens::TokenRight};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;

use super::*;
use crate::{
    Certificate, Certificates, KeySource, Options, Target,
    fixture::{START, Store, bearer, claims, entry, issuer, options, presented, set_clock, verdict},
};

const HOUR_MS: u64 = 3_600_000;

fn scope(rights: &[TokenRight]) -> Scope {
    Scope { target: Target::Session("ses_1".to_owned()), rights: rights.to_vec(), start: None }
}

/// A token for a stream, with a new key that the store learns only when it catches up.
fn make(tokens: &Tokens, store: &Store, maker: &Authenticated) -> String {
    let (key, scope) = (SigningKey::generate().unwrap(), scope(&[TokenRight::Stream]));
    store.unapplied_keys.lock().push(key.public);
    let expires = tokens.admit_scope(maker, &scope, HOUR_MS).unwrap();
    tokens.sign(maker, (scope, expires), &key).unwrap()
}

#[tokio::test]
async fn a_token_has_only_the_rights_of_its_scope_and_only_for_its_time() {
    let tokens = Tokens::new(Options { tokens: entry("admin", None), ..options() }).unwrap();
    let store = Store::attach(&tokens);
    let token = make(&tokens, &store, &bearer(&tokens, "admin").await.unwrap());
    let holder = bearer(&tokens, &token).await.unwrap();
    let Principal { tenant, roles, grant, .. } = &*holder.principal;
    assert_eq!((tenant.as_str(), roles.len()), ("shop", 0));
    assert_eq!(grant.rights().collect::<Vec<_>>(), [Right::SessionsRead]);
    assert!(
        tokens.admit_scope(&holder, &scope(&[TokenRight::Stream]), 1).is_err(),
        "it cannot prolong itself"
    );
    assert!(holder.may_end() && tokens.is_valid(&holder));
    set_clock(START + 3_600);
    assert!(!tokens.is_valid(&holder));
    assert_eq!(verdict(&tokens, &token).await, "expired");
}

#[tokio::test]
async fn a_token_ends_with_a_configured_or_stored_maker() {
    let tokens = Tokens::new(Options { tokens: entry("old", Some(START + 5)), ..options() }).unwrap();
    let store = Store::attach(&tokens);
    *store.tokens.lock() = entry("stored", None);
    let (old, stored) = (bearer(&tokens, "old").await.unwrap(), bearer(&tokens, "stored").await.unwrap());
    let expires = tokens.admit_scope(&old, &scope(&[TokenRight::Stream]), HOUR_MS).unwrap();
    assert_eq!(expires, Timestamp::from_millis((START + 5) * 1_000));
    let [of_old, of_stored] = [old, stored].map(|maker| make(&tokens, &store, &maker));
    let streams = [bearer(&tokens, &of_old).await.unwrap(), bearer(&tokens, &of_stored).await.unwrap()];
    let open = || streams.each_ref().map(|stream| tokens.is_valid(stream));

    tokens.replace(entry("new", None));
    assert_eq!((open(), verdict(&tokens, &of_old).await), ([false, true], "unknown_token"));
    store.tokens.lock().clear();
    assert_eq!((open(), verdict(&tokens, &of_stored).await), ([false, false], "unknown_token"));
}

#[tokio::test]
async fn a_token_of_a_jwt_has_no_more_rights_or_time_and_ends_with_the_issuers_key() {
    const URL: &str = "https://id.example";
    let node = |secret: &'static str| {
        let keys = KeySource::Secret(Box::new(move || Ok(secret.repeat(32))));
        Tokens::new(Options { issuers: vec![issuer(URL, keys, "HS256")], ..options() }).unwrap()
    };
    let (tokens, other, rotated) = (node("a"), node("a"), node("b"));
    let store = Store::attach(&tokens);
    store.serve(&other);
    store.serve(&rotated);
    let (viewer, key) = (claims(URL, &json!({"roles": ["viewer"]})), EncodingKey::from_secret(&[b'a'; 32]));
    let jwt = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &viewer, &key.unwrap()).unwrap();
    let maker = bearer(&tokens, &jwt).await.unwrap();
    let refusal = tokens.admit_scope(&maker, &scope(&[TokenRight::Signal]), HOUR_MS).unwrap_err();
    assert!(refusal.detail.contains("sessions.signal"), "{refusal}");

    let token = make(&tokens, &store, &maker);
    assert_eq!(&*bearer(&other, &token).await.unwrap().principal.subject, "corp:ada");
    assert_eq!(verdict(&rotated, &token).await, "unknown_token");
    set_clock(START + 630);
    assert_eq!(verdict(&other, &token).await, "expired");
}

#[tokio::test]
async fn a_node_without_credentials_checks_these_tokens_and_they_end_when_it_gets_some() {
    let tokens = Tokens::new(options()).unwrap();
    let store = Store::attach(&tokens);
    let token = make(&tokens, &store, &bearer(&tokens, "anything").await.unwrap());
    assert!(bearer(&tokens, &token).await.unwrap().principal.scope.is_some());

    let (json, signature) = token.strip_prefix(PREFIX).unwrap().split_once('.').unwrap();
    let edited = String::from_utf8(URL_SAFE_NO_PAD.decode(json).unwrap()).unwrap().replace("ses_1", "ses_2");
    let edited = format!("{PREFIX}{}.{signature}", URL_SAFE_NO_PAD.encode(edited));
    assert_eq!((verdict(&tokens, &edited).await, verdict(&tokens, PREFIX).await), ("signature", "malformed"));

    let secured = Tokens::new(Options { tokens: entry("admin", None), ..options() }).unwrap();
    store.serve(&secured);
    assert_eq!(verdict(&secured, &token).await, "unknown_token");
    store.keys.lock().clear();
    assert_eq!(verdict(&tokens, &token).await, "unknown_key");
}

#[tokio::test]
async fn a_certificate_makes_no_token() {
    let names = ["shop.example".to_owned()];
    let holders = BTreeMap::from([(names[0].clone(), ("shop".to_owned(), vec!["viewer".to_owned()]))]);
    let certificates = Certificates { holders, router_secret: None };
    let tokens = Tokens::new(Options { certificates, ..options() }).unwrap();
    let certificate = Some(Certificate { names: &names, fingerprint: "ab12" });
    let caller = tokens.authenticate(Presented { certificate, ..presented(None) }).await.unwrap();
    let refusal = tokens.admit_scope(&caller, &scope(&[TokenRight::Stream]), HOUR_MS).unwrap_err();
    assert!(refusal.detail.contains("outlast the revocation"), "{refusal}");
}
