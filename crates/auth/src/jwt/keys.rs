//! The keys of an issuer: where they come from, when they are fetched again, and how long they are trusted.

use std::{
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ids::Timestamp;
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey,
    jwk::{Jwk, KeyAlgorithm, PublicKeyUse},
};
use parking_lot::RwLock;
use reqwest::{Client, Url, redirect};
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

use crate::{
    digest,
    failure::{Failure, Reason},
    short_digest,
};

/// How often keys are fetched. It bounds how long a withdrawn key is accepted.
const FETCH_INTERVAL: Duration = Duration::from_secs(300);
/// How often a file or a secret is read, and the issuer is asked again after a failure.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// Least time between two fetches that tokens with unknown keys cause. Anybody can send those.
const DEMAND_INTERVAL: Duration = Duration::from_secs(30);
/// How long keys are trusted while their issuer does not answer.
const TRUST_MS: u64 = 24 * 3_600_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// RFC 7518, 3.2.
const SECRET_BYTES_MIN: usize = 32;

/// Reads the present value of a secret.
pub type SecretReader = Box<dyn Fn() -> Result<String, String> + Send + Sync>;

/// Where the keys of an issuer come from.
pub enum KeySource {
    /// The issuer publishes a key set (RFC 7517).
    Published {
        /// Its URL. Without one, OpenID Connect Discovery finds it.
        url: Option<Url>,
        /// The authorities of the issuer's certificate, in PEM. Without them, those of the system are trusted.
        ca: Option<PathBuf>,
    },
    /// A file has a key set.
    File(PathBuf),
    /// The issuer and the nodes share a secret.
    Secret(SecretReader),
}

enum Source {
    Published { client: Client, url: Option<Url> },
    Local(Box<dyn Fn() -> Result<Vec<Key>, String> + Send + Sync>),
}

/// A key that verifies signatures.
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The only algorithm that it is meant for, if it names one.
    algorithm: Option<KeyAlgorithm>,
    /// Equal for equal keys.
    pub(super) fingerprint: String,
    pub(super) decoding: DecodingKey,
    /// A [`Timestamp`]. The tokens that it has verified refer to it, and so lose their validity with it.
    trusted_until: AtomicU64,
}

impl Key {
    pub(super) fn is_trusted(&self, now: Timestamp) -> bool {
        now.0 < self.trusted_until.load(Ordering::Relaxed)
    }

    fn suits(&self, algorithm: Algorithm) -> bool {
        self.decoding.family() == algorithm.family()
            && self.algorithm.is_none_or(|own| own == KeyAlgorithm::from(algorithm))
    }
}

/// The present keys of one issuer.
pub(super) struct Keys {
    issuer: String,
    source: Source,
    keys: RwLock<Vec<Arc<Key>>>,
    /// When a token last caused a fetch. Held during every fetch, so that an older answer never replaces a newer one.
    demanded_at: Mutex<Option<Instant>>,
    clock: fn() -> Timestamp,
}

impl Keys {
    pub(super) fn new(issuer: &str, source: KeySource, clock: fn() -> Timestamp) -> Result<Self, String> {
        let source = match source {
            KeySource::Published { url, ca } => {
                let client = client(url.clone().or_else(|| issuer.parse().ok()), ca)?;
                Source::Published { client, url }
            }
            KeySource::File(path) => Source::Local(Box::new(move || {
                let json = textfile::read(&path).map_err(|error| error.to_string());
                let keys = json.and_then(|json| parse(&json)).and_then(|set| public_keys(&set));
                keys.map_err(|error| format!("{}: {error}", path.display()))
            })),
            KeySource::Secret(read) => Source::Local(Box::new(move || Ok(vec![secret_key(&read()?)?]))),
        };
        let (keys, demanded_at) = (RwLock::default(), Mutex::new(None));
        let keys = Self { issuer: issuer.to_owned(), source, keys, demanded_at, clock };
        if let Source::Local(read) = &keys.source {
            keys.replace(read()?, Timestamp(u64::MAX));
        }
        Ok(keys)
    }

    /// The key for a token. If there is none, the issuer may have a new one, and is asked.
    pub(super) async fn find(
        self: &Arc<Self>,
        id: Option<&str>,
        algorithm: Algorithm,
    ) -> Result<Arc<Key>, Failure> {
        if let Ok(key) = self.select(id, algorithm) {
            return Ok(key);
        }
        let (keys, wanted) = (Arc::clone(self), id.map(str::to_owned));
        // A task, because others wait for the same fetch, which must not end when this client leaves.
        let fetch = tokio::spawn(async move {
            let mut demanded_at = keys.demanded_at.lock().await;
            let is_due = demanded_at.is_none_or(|at| at.elapsed() >= DEMAND_INTERVAL);
            // The fetch that this one has waited for may have brought the key.
            if is_due && keys.select(wanted.as_deref(), algorithm).is_err() {
                if let Err(error) = keys.load().await {
                    keys.warn(&error);
                }
                *demanded_at = Some(Instant::now());
            }
        });
        // It fails only while the runtime stops.
        let _ = fetch.await;
        self.select(id, algorithm)
    }

    /// Loads the keys now and then, for ever.
    pub(super) async fn follow(&self) {
        let mut last_error: Option<String> = None;
        loop {
            let fetching = self.demanded_at.lock().await;
            let error = self.load().await.err();
            drop(fetching);
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                self.warn(error);
            }
            let is_fetched = error.is_none() && matches!(self.source, Source::Published { .. });
            last_error = error;
            tokio::time::sleep(if is_fetched { FETCH_INTERVAL } else { READ_INTERVAL }).await;
        }
    }

    fn warn(&self, error: &str) {
        tracing::warn!(issuer = %self.issuer, %error, "cannot load the keys of an issuer; keeping the known ones");
    }

    fn select(&self, id: Option<&str>, algorithm: Algorithm) -> Result<Arc<Key>, Failure> {
        let (keys, now) = (self.keys.read(), (self.clock)());
        // All keys are trusted until the same moment.
        if !keys.iter().any(|key| key.is_trusted(now)) {
            let detail = format!("no keys of {} were fetched within a day", self.issuer);
            return Err(Reason::IssuerUnavailable.because(detail));
        }
        let suitable: Vec<&Arc<Key>> = keys.iter().filter(|key| key.suits(algorithm)).collect();
        let key = match suitable.as_slice() {
            [only] if id.is_none() || only.id.is_none() => Some(*only),
            several => several.iter().copied().find(|key| id.is_some() && key.id.as_deref() == id),
        };
        key.cloned().ok_or_else(|| {
            let id = id.unwrap_or_default();
            Reason::UnknownKey.because(format!("{} has no key {id:?} for {algorithm:?}", self.issuer))
        })
    }

    async fn load(&self) -> Result<(), String> {
        match &self.source {
            Source::Local(read) => self.replace(read()?, Timestamp(u64::MAX)),
            Source::Published { client, url } => {
                let url = match url {
                    Some(url) => url.clone(),
                    None => discover(client, &self.issuer).await?,
                };
                let set = get(client, url.clone()).await?;
                let keys = public_keys(&set).map_err(|error| format!("{url}: {error}"))?;
                self.replace(keys, (self.clock)().plus_millis(TRUST_MS));
            }
        }
        Ok(())
    }

    fn replace(&self, loaded: Vec<Key>, until: Timestamp) {
        let mut keys = self.keys.write();
        let mut former = std::mem::take(&mut *keys);
        let mut added = 0_usize;
        for key in loaded {
            let known = former.iter().position(|known| known.fingerprint == key.fingerprint);
            added += usize::from(known.is_none());
            let key = known.map_or_else(|| Arc::new(key), |place| former.swap_remove(place));
            key.trusted_until.store(until.0, Ordering::Relaxed);
            keys.push(key);
        }
        drop(keys);
        former.iter().for_each(|withdrawn| withdrawn.trusted_until.store(0, Ordering::Relaxed));
        if added > 0 || !former.is_empty() {
            tracing::info!(issuer = %self.issuer, added, withdrawn = former.len(), "keys of an issuer loaded");
        }
    }
}

/// Parses a URL from which keys may be fetched.
///
/// # Errors
///
/// It is invalid, or others on the network could change the answer.
pub fn check_url(text: &str) -> Result<Url, String> {
    let is_safe = |url: &Url| {
        (url.scheme() == "https" || url.scheme() == "http" && is_loopback(url))
            && url.username().is_empty()
            && url.password().is_none()
    };
    let url = Url::parse(text).ok().filter(is_safe);
    url.ok_or_else(|| "expected an https:// URL without user and password, or http:// on loopback".to_owned())
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost"
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|host| host.is_loopback())
}

fn client(url: Option<Url>, ca: Option<PathBuf>) -> Result<Client, String> {
    // A redirect could lead to a URL that `check_url` would refuse.
    let mut client = Client::builder().timeout(REQUEST_TIMEOUT).redirect(redirect::Policy::none());
    // Fetches are minutes apart, and a connection that the issuer has closed meanwhile would fail one.
    client = client.pool_max_idle_per_host(0);
    if url.as_ref().is_some_and(is_loopback) {
        client = client.no_proxy();
    }
    if let Some(path) = ca {
        let invalid = |error: &dyn std::fmt::Display| format!("ca: {}: {error}", path.display());
        let pem = textfile::read(&path).map_err(|error| invalid(&error))?;
        let authorities = reqwest::Certificate::from_pem_bundle(&pem).map_err(|error| invalid(&error))?;
        if authorities.is_empty() {
            return Err(invalid(&"the file contains no PEM certificate"));
        }
        client = client.tls_certs_only(authorities);
    }
    client.build().map_err(|error| error.to_string())
}

/// The URL of an issuer's keys (OpenID Connect Discovery, section 4).
async fn discover(client: &Client, issuer: &str) -> Result<Url, String> {
    let url = check_url(&format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')))?;
    let document = get(client, url.clone()).await?;
    if document["issuer"] != issuer {
        return Err(format!("{url}: expected the issuer {issuer:?}, found {}", document["issuer"]));
    }
    let keys = check_url(document["jwks_uri"].as_str().unwrap_or_default());
    keys.map_err(|error| format!("{url}: jwks_uri: {error}"))
}

async fn get(client: &Client, url: Url) -> Result<Value, String> {
    let failed = |error: reqwest::Error| {
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        format!("{url}: {cause}")
    };
    let mut response = client.get(url.clone()).send().await.map_err(failed)?;
    if !response.status().is_success() {
        return Err(format!("{url}: the answer has the status {}", response.status()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > DOCUMENT_BYTES_MAX {
            return Err(format!("{url}: the answer has more than {DOCUMENT_BYTES_MAX} bytes"));
        }
    }
    parse(&body).map_err(|error| format!("{url}: {error}"))
}

fn parse(json: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(json).map_err(|error| format!("invalid JSON: {error}"))
}

/// The keys of a set that verify signatures. Those of unknown kinds are skipped (RFC 7517, section 5).
fn public_keys(set: &Value) -> Result<Vec<Key>, String> {
    let key = |json: &Value| {
        let jwk: Jwk = serde_json::from_value(json.clone()).ok()?;
        let is_for_signatures = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        // With a published secret, anybody could sign.
        let decoding =
            DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let (id, algorithm) = (jwk.common.key_id, jwk.common.key_algorithm);
        let fingerprint = format!("{id:?} {algorithm:?} {:?}", jwk.algorithm);
        is_for_signatures.then(|| Key {
            id,
            algorithm,
            fingerprint,
            decoding,
            trusted_until: AtomicU64::new(0),
        })
    };
    let keys: Vec<Key> = set["keys"].as_array().into_iter().flatten().filter_map(key).collect();
    if keys.is_empty() {
        return Err(r#"expected a key set, {"keys": [...]}, with a public key for signatures"#.to_owned());
    }
    Ok(keys)
}

fn secret_key(secret: &str) -> Result<Key, String> {
    if secret.len() < SECRET_BYTES_MIN {
        return Err(format!("secret_env: expected a secret of at least {SECRET_BYTES_MIN} bytes"));
    }
    let decoding = DecodingKey::from_secret(secret.as_bytes()).map_err(|error| error.to_string())?;
    let fingerprint = short_digest(&digest(secret));
    Ok(Key { id: None, algorithm: None, fingerprint, decoding, trusted_until: AtomicU64::new(0) })
}
