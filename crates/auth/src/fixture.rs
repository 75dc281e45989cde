//! A clock that tests set, a node's credentials with one issuer, and a store of tokens.

use std::{cell::Cell, collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ids::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{
    Authenticated, CLUSTER_ADMIN, Certificates, ClaimRules, Credential, Digest, Directory, Identity,
    IssuerOptions, KeySource, Options, Presented, SignatureAlgorithm, Tenancy, TokenStore, Tokens, digest,
};

/// In seconds since 1970.
pub(crate) const START: u64 = 1_800_000_000;

thread_local! {
    // Each test has a runtime with a single thread.
    static NOW: Cell<u64> = const { Cell::new(START) };
}

pub(crate) fn set_clock(seconds: u64) {
    NOW.set(seconds);
}

pub(crate) fn options() -> Options {
    Options {
        directory: Directory::default(),
        tokens: BTreeMap::new(),
        issuers: Vec::new(),
        certificates: Certificates::default(),
        failures_per_minute: 3,
        clock: || Timestamp::from_millis(NOW.get() * 1_000),
    }
}

pub(crate) fn issuer(url: &str, keys: KeySource, algorithm: &str) -> IssuerOptions {
    IssuerOptions {
        name: "corp".to_owned(),
        issuer: url.to_owned(),
        keys,
        algorithms: vec![SignatureAlgorithm::from_name(algorithm).unwrap()],
        rules: ClaimRules {
            audience: "orchestra".to_owned(),
            other_audiences: vec!["account".to_owned()],
            clients: vec!["dashboard".to_owned()],
            leeway: Duration::from_secs(30),
            lifetime_max: Duration::from_secs(3_600),
            tenancy: Tenancy::Claimed { claim: "tenant".to_owned(), allowed: Vec::new() },
            subject_claim: "sub".to_owned(),
            roles_claim: "roles".to_owned(),
            roles: BTreeMap::new(),
        },
    }
}

/// The claims of a token that is valid for ten minutes from now, with some changes.
pub(crate) fn claims(url: &str, changes: &Value) -> Value {
    let now = NOW.get();
    let mut claims =
        json!({"iss": url, "aud": "orchestra", "sub": "ada", "tenant": "shop", "iat": now, "exp": now + 600});
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    claims
}

pub(crate) fn presented(authorization: Option<&str>) -> Presented<'_> {
    Presented { authorization, certificate: None, address: [192, 0, 2, 1].into(), is_limited: false }
}

/// The holder of a bearer token, or the reason for its refusal.
pub(crate) async fn bearer(tokens: &Tokens, token: &str) -> Result<Authenticated, &'static str> {
    let header = format!("Bearer {token}");
    tokens.authenticate(presented(Some(&header))).await.map_err(|failure| failure.reason())
}

/// The reason for which a bearer token is refused, or `accepted`.
pub(crate) async fn verdict(tokens: &Tokens, token: &str) -> &'static str {
    bearer(tokens, token).await.err().unwrap_or("accepted")
}

/// A token of an administrator. It expires at a time in seconds.
pub(crate) fn entry(token: &str, expires: Option<u64>) -> BTreeMap<Digest, Credential> {
    let principal = Directory::default().principal(Identity {
        tenant: "shop".to_owned(),
        subject: "billing".into(),
        credential: "static:BILLING".into(),
        roles: Arc::new([CLUSTER_ADMIN.to_owned()]),
    });
    let expires = expires.map(|seconds| Timestamp::from_millis(seconds * 1_000));
    BTreeMap::from([(digest(token), Credential { principal, expires })])
}

#[derive(Default)]
pub(crate) struct Store {
    pub(crate) tokens: Mutex<BTreeMap<Digest, Credential>>,
    pub(crate) keys: Mutex<Vec<Digest>>,
    /// The keys that it gets when it catches up.
    pub(crate) unapplied_keys: Mutex<Vec<Digest>>,
}

impl Store {
    pub(crate) fn attach(tokens: &Tokens) -> Arc<Self> {
        let store = Arc::new(Self::default());
        store.serve(tokens);
        store
    }

    pub(crate) fn serve(self: &Arc<Self>, tokens: &Tokens) {
        tokens.set_store(Arc::<Self>::downgrade(self));
    }
}

impl TokenStore for Store {
    fn find(&self, digest: &Digest) -> Option<Credential> {
        self.tokens.lock().get(digest).cloned()
    }

    fn digest_of(&self, id: u64) -> Option<Digest> {
        self.tokens.lock().keys().copied().find(|digest| digest.starts_with(&id.to_be_bytes()))
    }

    fn public_key(&self, id: u64) -> Option<Digest> {
        self.keys.lock().iter().copied().find(|key| key.starts_with(&id.to_be_bytes()))
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        self.keys.lock().append(&mut self.unapplied_keys.lock());
        Box::pin(std::future::ready(true))
    }
}
