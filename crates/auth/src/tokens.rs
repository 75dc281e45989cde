//! Finds the principal of a request, whatever its credential: a static token, a stored one, a JWT or a certificate.

mod session;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, OnceLock, Weak},
};

use api::{ApiError, Right, headers::CERTIFICATE_SCHEME, session_tokens};
use http::{HeaderMap, header};
use ids::Timestamp;
use parking_lot::RwLock;

use self::session::Signed;
pub use self::session::SigningKey;
use crate::{
    Certificate, Certificates, Credential, Digest, Directory, Identity, IssuerOptions, Principal, TokenStore,
    digest,
    failure::{Failure, Failures, Reason},
    jwt::{self, Issuers, Verified},
};

/// The credentials that a node accepts. If there are none, every client is tenant `default` and may do everything.
pub struct Options {
    /// The roles, and the regions of tenants.
    pub directory: Directory,
    /// The tokens of the configuration.
    pub tokens: BTreeMap<Digest, Credential>,
    /// The issuers of JWTs.
    pub issuers: Vec<IssuerOptions>,
    /// The holders of client certificates.
    pub certificates: Certificates,
    /// After this many wrong JWTs in a minute, an address has no further ones checked.
    pub failures_per_minute: u32,
    /// Reads the wall clock.
    pub clock: fn() -> Timestamp,
}

/// What a request says about its sender.
#[derive(Debug, Clone, Copy)]
pub struct Presented<'a> {
    /// Its `Authorization` header. If there is one, the certificate does not count.
    pub authorization: Option<&'a str>,
    /// The certificate of its connection.
    pub certificate: Option<Certificate<'a>>,
    /// The address of the client.
    pub address: IpAddr,
    /// Whether failures limit that address. Not if it is known to be shared: one client would lock out the others.
    pub is_limited: bool,
}

/// The principal of a request, and what a stream needs to ask later whether it still is.
#[derive(Clone)]
pub struct Authenticated {
    /// The sender.
    pub principal: Arc<Principal>,
    basis: Basis,
}

#[derive(Clone)]
enum Basis {
    /// There are no credentials, or it is a certificate, whose connection is closed when it is no longer valid.
    Lasting,
    Token(Digest),
    Jwt(Verified),
    /// It is the token for a session or a conversation.
    Signed(Arc<Signed>),
}

impl Authenticated {
    /// Whether [`Tokens::is_valid`] may ever deny it.
    #[must_use]
    pub fn may_end(&self) -> bool {
        !matches!(self.basis, Basis::Lasting)
    }
}

impl From<Verified> for Authenticated {
    fn from(verified: Verified) -> Self {
        Self { principal: Arc::clone(&verified.principal), basis: Basis::Jwt(verified) }
    }
}

/// The credentials that a node accepts. Cheap to clone.
#[derive(Clone)]
pub struct Tokens(Arc<Shared>);

struct Shared {
    /// The principal of every request, if there are no credentials.
    anybody: Option<Arc<Principal>>,
    directory: Directory,
    tokens: RwLock<BTreeMap<Digest, Credential>>,
    /// The tokens of the configuration as they were when the node started.
    first_tokens: BTreeMap<Digest, Credential>,
    /// Weak, because the store holds the node, and the last handle of that has to come back when it stops.
    store: OnceLock<Weak<dyn TokenStore>>,
    issuers: Issuers,
    certificates: Certificates,
    failures: Failures,
    clock: fn() -> Timestamp,
}

impl Tokens {
    /// Accepts these credentials.
    ///
    /// # Errors
    ///
    /// A file or a secret of an issuer is unusable.
    pub fn new(options: Options) -> Result<Self, String> {
        let Options { directory, tokens, issuers, certificates, failures_per_minute, clock } = options;
        let is_anonymous = tokens.is_empty() && issuers.is_empty() && certificates.holders.is_empty();
        Ok(Self(Arc::new(Shared {
            anybody: is_anonymous.then(|| Arc::new(Principal::anybody())),
            directory,
            first_tokens: tokens.clone(),
            tokens: RwLock::new(tokens),
            store: OnceLock::new(),
            issuers: Issuers::new(issuers, clock)?,
            certificates,
            failures: Failures::new(failures_per_minute),
            clock,
        })))
    }

    /// Whether there are no credentials, so that every client may do everything.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.0.anybody.is_some()
    }

    /// The tenants that the credentials of the configuration name.
    #[must_use]
    pub fn tenants(&self) -> BTreeSet<String> {
        let Shared { anybody, tokens, issuers, certificates, .. } = &*self.0;
        let tokens = tokens.read();
        let named = anybody.iter().map(|anybody| &anybody.tenant).chain(issuers.tenants());
        let named = named.chain(certificates.holders.values().map(|(tenant, _)| tenant));
        named.chain(tokens.values().map(|credential| &credential.principal.tenant)).cloned().collect()
    }

    /// Whether a credential of the configuration may stand for a tenant. An issuer may name any.
    #[must_use]
    pub fn may_name(&self, tenant: &str) -> bool {
        let Shared { anybody, tokens, issuers, certificates, .. } = &*self.0;
        anybody.as_ref().is_some_and(|anybody| anybody.tenant == tenant)
            || !issuers.is_empty()
            || certificates.holders.values().any(|(of, _)| of == tenant)
            || tokens.read().values().any(|credential| credential.principal.tenant == tenant)
    }

    /// The issuers at which a client can sign in, exactly as they are configured.
    #[must_use]
    pub fn authorization_servers(&self) -> Vec<&str> {
        self.0.issuers.urls()
    }

    /// The principal with an identity: with the rights of its roles, and the regions of its tenant.
    #[must_use]
    pub fn principal(&self, identity: Identity) -> Arc<Principal> {
        self.0.directory.principal(identity)
    }

    /// Also accepts the tokens in a store, for as long as that exists.
    ///
    /// # Panics
    ///
    /// There is a store already.
    pub fn set_store(&self, store: Weak<dyn TokenStore>) {
        assert!(self.0.store.set(store).is_ok(), "a node has one store of tokens");
    }

    /// Replaces the tokens of the configuration. Returns whether they differ from the former ones.
    pub fn replace(&self, tokens: BTreeMap<Digest, Credential>) -> bool {
        let has_changed = *self.0.tokens.read() != tokens;
        if has_changed {
            *self.0.tokens.write() = tokens;
        }
        has_changed
    }

    /// Keeps the keys of all issuers up to date. Ends only if there is no issuer.
    pub async fn follow_keys(&self) {
        self.0.issuers.follow_keys().await;
    }

    /// The sender of a request. Waits only for the issuer of a JWT whose key is unknown.
    ///
    /// # Errors
    ///
    /// The request has no valid credential. A wrong one is logged here.
    pub async fn authenticate(&self, presented: Presented<'_>) -> Result<Authenticated, Failure> {
        let result = self.examine(presented).await;
        if let Some(failure) = result.as_ref().err().filter(|failure| failure.reason != Reason::Missing) {
            self.0.failures.log(presented.address, failure);
        }
        result
    }

    async fn examine(&self, presented: Presented<'_>) -> Result<Authenticated, Failure> {
        let Shared { anybody, certificates, issuers, .. } = &*self.0;
        let lasting = |principal| Authenticated { principal, basis: Basis::Lasting };
        // Also without credentials: pages of other sites pass the checks of origin with such a token.
        if let Some(token) = presented.authorization.and_then(session_tokens::in_header) {
            return Box::pin(self.verify_signed(token, presented)).await;
        }
        if let Some(anybody) = anybody {
            return Ok(lasting(Arc::clone(anybody)));
        }
        let Some(authorization) = presented.authorization else {
            let certificate = presented.certificate.ok_or_else(|| Reason::Missing.because(""))?;
            return Ok(lasting(self.principal(certificates.identify(certificate)?)));
        };
        let Some(token) = after_scheme(authorization, "bearer") else {
            let words = after_scheme(authorization, CERTIFICATE_SCHEME)
                .ok_or_else(|| Reason::Malformed.because("the scheme is not Bearer"))?;
            return Ok(lasting(self.principal(certificates.identify_forwarded(words)?)));
        };
        let digest = digest(token);
        if let Some(verdict) = issuers.recall(&digest) {
            return verdict.map(Authenticated::from);
        }
        if let Some(credential) = self.find(&digest) {
            return Ok(Authenticated { principal: self.unexpired(credential)?, basis: Basis::Token(digest) });
        }
        if issuers.is_empty() || !jwt::is_jwt(token) {
            return Err(Reason::UnknownToken.because("it is neither configured nor stored"));
        }
        let limited = presented.is_limited.then_some(presented.address);
        // Boxed, as few requests need the space.
        Box::pin(self.verify(token, &digest, limited)).await.map(Authenticated::from)
    }

    /// Checks a JWT for the first time. Only this is costly, so only this is limited: known tokens always pass.
    async fn verify(
        &self,
        token: &str,
        digest: &Digest,
        limited: Option<IpAddr>,
    ) -> Result<Verified, Failure> {
        let Shared { directory, issuers, failures, .. } = &*self.0;
        limited.map_or(Ok(()), |address| failures.check(address))?;
        let verified = issuers.verify(token, digest, directory).await;
        let is_wrong = verified.as_ref().is_err_and(|failure| failure.reason != Reason::IssuerUnavailable);
        if let Some(address) = limited.filter(|_| is_wrong) {
            failures.count(address);
        }
        verified
    }

    /// Whether the credential of an earlier request is neither expired, revoked nor replaced.
    #[must_use]
    pub fn is_valid(&self, earlier: &Authenticated) -> bool {
        self.holds(&earlier.basis)
    }

    fn holds(&self, basis: &Basis) -> bool {
        match basis {
            Basis::Lasting => true,
            Basis::Token(digest) => self.find(digest).is_some_and(|found| self.unexpired(found).is_ok()),
            Basis::Jwt(verified) => verified.is_valid((self.0.clock)()),
            Basis::Signed(signed) => self.is_still_signed(signed),
        }
    }

    /// Checks that a call of another cluster has a token of the configuration, with the right to manage this one.
    ///
    /// A node reads the token that it presents when it starts. So a value that was replaced since this node started
    /// still counts: otherwise a new file would cut owners off from their witness, and stop them.
    ///
    /// # Errors
    ///
    /// The token is invalid, or lacks the right.
    pub fn authorize_cluster(&self, authorization: Option<&str>) -> api::Result<()> {
        if self.is_anonymous() {
            return Ok(());
        }
        let token = authorization.and_then(|authorization| after_scheme(authorization, "bearer"));
        let digest = token.map(digest).ok_or_else(ApiError::unauthenticated)?;
        let credential = self.configured(&digest).or_else(|| self.0.first_tokens.get(&digest).cloned());
        let principal = credential.and_then(|credential| self.unexpired(credential).ok());
        principal.ok_or_else(ApiError::unauthenticated)?.require(Right::ClusterManage)
    }

    fn configured(&self, digest: &Digest) -> Option<Credential> {
        self.0.tokens.read().get(digest).cloned()
    }

    fn find(&self, digest: &Digest) -> Option<Credential> {
        self.configured(digest).or_else(|| self.store()?.find(digest))
    }

    fn unexpired(&self, Credential { principal, expires }: Credential) -> Result<Arc<Principal>, Failure> {
        match expires.filter(|expires| (self.0.clock)() >= *expires) {
            Some(at) => Err(Reason::Expired.because(format!("{} expired at {at}", principal.credential))),
            None => Ok(principal),
        }
    }
}

impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tokens").field("is_anonymous", &self.is_anonymous()).finish_non_exhaustive()
    }
}

/// The `Authorization` header of a request, if it is text.
#[must_use]
pub fn authorization(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()
}

/// What follows the name of a scheme, which is case-insensitive (RFC 9110, 11.1).
fn after_scheme<'a>(authorization: &'a str, scheme: &str) -> Option<&'a str> {
    let (named, rest) = authorization.split_once(' ')?;
    named.eq_ignore_ascii_case(scheme).then(|| rest.trim())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{START, Store, bearer, entry, options, presented, set_clock, verdict};

    #[tokio::test]
    async fn a_replaced_token_is_accepted_only_from_other_clusters_and_until_it_expires() {
        let tokens = Tokens::new(Options { tokens: entry("old", Some(START + 5)), ..options() }).unwrap();
        let stream = bearer(&tokens, "old").await.unwrap();
        assert!(tokens.is_valid(&stream) && !tokens.replace(entry("old", Some(START + 5))));
        assert!(tokens.replace(entry("new", Some(START + 5))));
        assert!(!tokens.is_valid(&stream));
        assert_eq!(
            (verdict(&tokens, "old").await, verdict(&tokens, "new").await),
            ("unknown_token", "accepted")
        );
        let of_clusters = || {
            ["Bearer old", "bearer new", "Bearer other"]
                .map(|header| tokens.authorize_cluster(Some(header)).is_ok())
        };
        assert_eq!(of_clusters(), [true, true, false]);
        set_clock(START + 5);
        assert_eq!(verdict(&tokens, "new").await, "expired");
        assert_eq!(of_clusters(), [false; 3]);
    }

    #[tokio::test]
    async fn a_stored_token_lasts_until_it_is_revoked() {
        let tokens = Tokens::new(Options { tokens: entry("static", None), ..options() }).unwrap();
        let store = Store::attach(&tokens);
        *store.tokens.lock() = entry("stored", None);
        let stream = bearer(&tokens, "stored").await.unwrap();
        assert!(tokens.is_valid(&stream));
        store.tokens.lock().clear();
        assert!(!tokens.is_valid(&stream));
        assert_eq!(verdict(&tokens, "stored").await, "unknown_token");
    }

    #[tokio::test]
    async fn only_a_handshake_or_a_router_with_the_secret_proves_a_certificate() {
        let holders =
            BTreeMap::from([("worker.example".to_owned(), ("shop".to_owned(), vec!["worker".to_owned()]))]);
        let certificates = Certificates { holders, router_secret: Some(digest("secret")) };
        let tokens = Tokens::new(Options { certificates, ..options() }).unwrap();
        let names = ["other.example".to_owned(), "worker.example".to_owned()];
        for (authorization, count, expected) in [
            (None, 2, Ok("worker.example")),
            (None, 1, Err("unknown_certificate")),
            (None, 0, Err("missing")),
            (Some("Bearer wrong"), 2, Err("unknown_token")),
            (Some("Certificate secret ab12 other.example worker.example"), 0, Ok("worker.example")),
            (Some("Certificate secret ab12 other.example"), 2, Err("unknown_certificate")),
            (Some("Certificate guess ab12 worker.example"), 0, Err("router_secret")),
            (Some("Certificate "), 0, Err("router_secret")),
        ] {
            let certificate =
                (count > 0).then(|| Certificate { names: &names[..count], fingerprint: "ab12" });
            let found = tokens.authenticate(Presented { certificate, ..presented(authorization) }).await;
            let found = found.as_ref().map(|found| &*found.principal.subject).map_err(Failure::reason);
            assert_eq!(found, expected, "{authorization:?}");
        }
    }
}
