//! JSON Web Tokens (RFC 7519), checked as RFC 8725 advises.
//!
//! - **Invariant:** keys and algorithms come from the configuration. Of a token's header, only `alg` and `kid` count,
//!   and only to choose among those.

mod audience;
mod claims;
mod holder;
mod keys;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ids::Timestamp;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation, errors::ErrorKind};
use quick_cache::sync::Cache;
use serde_json::Value;

pub(crate) use self::holder::Holder;
use self::keys::{Key, Keys};
pub use self::{
    claims::{ClaimRules, Tenancy},
    keys::{KeySource, SecretReader, check_url},
};
use crate::{
    Digest, Directory, Identity, Principal,
    failure::{Failure, Reason},
    short_digest,
};

/// Room for the 200 groups that Microsoft Entra ID lists, even by their names.
const TOKEN_BYTES_MAX: usize = 32 << 10;
/// Number of verified tokens that are remembered. One that is forgotten costs another check of its signature.
const VERIFIED_MAX: usize = 16_384;

/// An issuer whose tokens are accepted.
pub struct IssuerOptions {
    /// Its name in the configuration. It precedes its subjects, which another issuer may use for other people.
    pub name: String,
    /// The value of `iss`.
    pub issuer: String,
    /// Where its keys come from.
    pub keys: KeySource,
    /// The algorithms with which it signs.
    pub algorithms: Vec<SignatureAlgorithm>,
    /// What its tokens have to say.
    pub rules: ClaimRules,
}

/// An algorithm that signs tokens. `none` is not one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignatureAlgorithm(Algorithm);

impl SignatureAlgorithm {
    /// The algorithm with a name of RFC 7518 or RFC 8037, such as `ES256`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        name.parse().ok().map(Self)
    }

    /// Whether it signs with a shared secret, instead of a private key.
    #[must_use]
    pub fn is_symmetric(self) -> bool {
        self.0.family() == AlgorithmFamily::Hmac
    }
}

struct Issuer {
    name: String,
    issuer: String,
    keys: Arc<Keys>,
    algorithms: Vec<SignatureAlgorithm>,
    rules: ClaimRules,
}

/// A token whose signature and claims were right.
#[derive(Clone)]
pub(crate) struct Verified {
    pub(crate) principal: Arc<Principal>,
    /// Includes the leeway.
    pub(crate) expires: Timestamp,
    /// Its name in the configuration.
    issuer: String,
    algorithm: Algorithm,
    /// When the issuer withdraws it, the token is no longer accepted.
    key: Arc<Key>,
}

impl Verified {
    pub(crate) fn is_valid(&self, now: Timestamp) -> bool {
        now < self.expires && self.key.is_trusted(now)
    }
}

/// All issuers, and the tokens that have been verified.
pub(crate) struct Issuers {
    issuers: Vec<Issuer>,
    verified: Cache<Digest, Verified>,
    clock: fn() -> Timestamp,
}

impl Issuers {
    /// Reads the keys that are on this machine. Others are fetched later: a node starts while an issuer is away.
    pub(crate) fn new(options: Vec<IssuerOptions>, clock: fn() -> Timestamp) -> Result<Self, String> {
        let mut issuers = Vec::new();
        for IssuerOptions { name, issuer, keys, algorithms, rules } in options {
            let keys =
                Keys::new(&issuer, keys, clock).map_err(|error| format!("auth.jwt.{name}: {error}"))?;
            issuers.push(Issuer { name, issuer, keys: Arc::new(keys), algorithms, rules });
        }
        Ok(Self { issuers, verified: Cache::new(VERIFIED_MAX), clock })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.issuers.is_empty()
    }

    /// Those that are safe URLs. An issuer whose keys are configured may be any text.
    pub(crate) fn urls(&self) -> Vec<&str> {
        self.issuers
            .iter()
            .map(|issuer| issuer.issuer.as_str())
            .filter(|url| check_url(url).is_ok())
            .collect()
    }

    /// The tenants that their settings name.
    pub(crate) fn tenants(&self) -> impl Iterator<Item = &String> {
        self.issuers.iter().flat_map(|issuer| match &issuer.rules.tenancy {
            Tenancy::Fixed(tenant) => std::slice::from_ref(tenant),
            Tenancy::Claimed { allowed, .. } => allowed.as_slice(),
        })
    }

    /// Keeps the keys of all issuers up to date. Ends only if there is no issuer.
    pub(crate) async fn follow_keys(&self) {
        futures_util::future::join_all(self.issuers.iter().map(|issuer| issuer.keys.follow())).await;
    }

    /// The verdict on a token that has been verified before, unless its key is no longer trusted.
    pub(crate) fn recall(&self, digest: &Digest) -> Option<Result<Verified, Failure>> {
        if self.is_empty() {
            return None;
        }
        let (verified, now) = (self.verified.get(digest)?, (self.clock)());
        if now >= verified.expires {
            let detail = format!("the token of {} has expired", verified.principal.subject);
            return Some(Err(Reason::Expired.because(detail)));
        }
        verified.key.is_trusted(now).then_some(Ok(verified))
    }

    /// Checks a token, and remembers it if it is right. Waits for the issuer if the key is unknown.
    pub(crate) async fn verify(
        &self,
        token: &str,
        digest: &Digest,
        directory: &Directory,
    ) -> Result<Verified, Failure> {
        if token.len() > TOKEN_BYTES_MAX {
            let detail = format!("expected at most {TOKEN_BYTES_MAX} bytes, found {}", token.len());
            return Err(Reason::TooLarge.because(detail));
        }
        let mut parts = token.split('.');
        let (header, unverified) = (object(parts.next())?, object(parts.next())?);
        let issuer = self.issuers.iter().find(|issuer| unverified["iss"] == issuer.issuer.as_str());
        let issuer = issuer
            .ok_or_else(|| Reason::Issuer.because(format!("{} is not in auth.jwt", unverified["iss"])))?;
        let algorithm = header["alg"].as_str().and_then(SignatureAlgorithm::from_name);
        let Some(SignatureAlgorithm(algorithm)) = algorithm.filter(|named| issuer.algorithms.contains(named))
        else {
            let detail = format!("{} is not in auth.jwt.{}.algorithms", header["alg"], issuer.name);
            return Err(Reason::Algorithm.because(detail));
        };
        let key = issuer.keys.find(header["kid"].as_str(), algorithm).await?;
        let claims = signed_claims(token, &key, algorithm)?;

        let accepted = issuer.rules.check(&claims, (self.clock)(), directory)?;
        let principal = directory.principal(Identity {
            tenant: accepted.tenant,
            subject: format!("{}:{}", issuer.name, accepted.subject).into(),
            credential: format!("jwt:{}", short_digest(digest)).into(),
            roles: accepted.roles.into(),
        });
        let verified =
            Verified { principal, expires: accepted.expires, issuer: issuer.name.clone(), algorithm, key };
        self.verified.insert(*digest, verified.clone());
        Ok(verified)
    }
}

/// Whether a token has the three parts of a JWT.
pub(crate) fn is_jwt(token: &str) -> bool {
    token.bytes().filter(|byte| *byte == b'.').count() == 2
}

fn object(part: Option<&str>) -> Result<Value, Failure> {
    let json = part.and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    let object = json.and_then(|json| serde_json::from_slice(&json).ok()).filter(Value::is_object);
    object.ok_or_else(|| Reason::Malformed.because("a part is not a JSON object in Base64url"))
}

/// The claims of a token, if this key has signed them.
fn signed_claims(token: &str, key: &Key, algorithm: Algorithm) -> Result<Value, Failure> {
    // `ClaimRules` checks the claims: the library reads a clock of its own, and accepts any further audience.
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    let decoded = jsonwebtoken::decode::<Value>(token, &key.decoding, &validation);
    decoded.map(|decoded| decoded.claims).map_err(|error| match error.kind() {
        ErrorKind::InvalidSignature => Reason::Signature.because("the key has not signed this token"),
        _ => Reason::Malformed.because(format!("{:?}", error.to_string())),
    })
}
