//! Tokens for one session or conversation. They are signed instead of stored.
//!
//! Each node signs with an Ed25519 key that exists only in its memory, and the cluster stores the public half. So
//! nobody has to configure a key, and neither a disk nor a backup has one. A token names its maker, who is looked up at
//! each use: it has no rights of its own.

use std::sync::Arc;

use api::{ApiError, error, session_tokens::PREFIX};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ids::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Authenticated, Basis, Presented, Tokens};
use crate::{
    Digest, Principal, Scope, TokenStore, digest,
    failure::{Failure, Reason},
    jwt::Holder,
    short_digest,
};

/// Proxies refuse much longer headers.
const TOKEN_BYTES_MAX: usize = 6 << 10;

/// A key with which this node signs.
#[derive(Debug)]
pub struct SigningKey {
    pair: Ed25519KeyPair,
    /// The half that verifies.
    pub public: Digest,
}

impl SigningKey {
    /// A new key.
    ///
    /// # Errors
    ///
    /// The system has no random numbers.
    pub fn generate() -> api::Result<Self> {
        let failed = || ApiError::new(error::INTERNAL, "cannot generate a key");
        let pair = Ed25519KeyPair::generate().map_err(|_| failed())?;
        let public = pair.public_key().as_ref().try_into().map_err(|_| failed())?;
        Ok(Self { pair, public })
    }
}

/// What a token says. Its holder can read it.
#[derive(Serialize, Deserialize)]
struct Claims {
    /// The id of the key that has signed it.
    key: u64,
    /// A [`Timestamp`].
    expires: u64,
    maker: Maker,
    /// See [`seal`].
    seal: String,
    scope: Scope,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Maker {
    /// A client of a node without credentials.
    Anybody,
    /// The token of the configuration that has the seal.
    Configured,
    /// The stored token with this id.
    Stored(u64),
    Jwt(Holder),
}

/// What a token depends on.
pub(super) struct Signed {
    key: u64,
    expires: Timestamp,
    maker: Basis,
}

/// Identifies the secret behind a maker. The holder does not know the public key, and so cannot test guesses of it.
fn seal(public: &Digest, maker: &Basis) -> String {
    let secret = match maker {
        Basis::Token(digest) => hex::encode(digest),
        Basis::Jwt(verified) => verified.key_fingerprint().to_owned(),
        Basis::Lasting | Basis::Signed(_) => String::new(),
    };
    short_digest(&digest(&(hex::encode(public) + &secret)))
}

/// The id under which a [`TokenStore`] has a token or a public key.
fn id_of(digest: &Digest) -> u64 {
    digest[..8].iter().fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

impl Tokens {
    /// Checks that a caller may make a token with this scope. Returns when that expires.
    ///
    /// # Errors
    ///
    /// The caller lacks a right, or its credential cannot make tokens.
    pub fn admit_scope(&self, caller: &Authenticated, scope: &Scope, ttl_ms: u64) -> api::Result<Timestamp> {
        self.as_maker(caller)?;
        scope.needed_rights().try_for_each(|right| caller.principal.require(right))?;
        let own = match &caller.basis {
            Basis::Token(digest) => self.find(digest).ok_or_else(ApiError::unauthenticated)?.expires,
            Basis::Jwt(verified) => Some(verified.expires),
            Basis::Lasting | Basis::Signed(_) => None,
        };
        let wanted = (self.0.clock)().plus_millis(ttl_ms);
        Ok(own.map_or(wanted, |own| own.min(wanted)))
    }

    /// Makes a token that [`Self::admit_scope`] has allowed. The store has to have the public key.
    ///
    /// # Errors
    ///
    /// The token would be too long.
    pub fn sign(
        &self,
        caller: &Authenticated,
        (scope, expires): (Scope, Timestamp),
        key: &SigningKey,
    ) -> api::Result<String> {
        let (maker, seal) = (self.as_maker(caller)?, seal(&key.public, &caller.basis));
        let claims = Claims { key: id_of(&key.public), expires: expires.0, maker, seal, scope };
        let json =
            serde_json::to_vec(&claims).map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))?;
        let signature = URL_SAFE_NO_PAD.encode(key.pair.sign(&json));
        let token = format!("{PREFIX}{}.{signature}", URL_SAFE_NO_PAD.encode(&json));
        if token.len() > TOKEN_BYTES_MAX {
            let detail = format!(
                "the token would have {} bytes, and may have {TOKEN_BYTES_MAX}: put less into `start`",
                token.len()
            );
            return Err(ApiError::new(error::TOO_LARGE, detail));
        }
        Ok(token)
    }

    fn as_maker(&self, caller: &Authenticated) -> api::Result<Maker> {
        Ok(match &caller.basis {
            Basis::Token(digest) if self.configured(digest).is_some() => Maker::Configured,
            Basis::Token(digest) => Maker::Stored(id_of(digest)),
            Basis::Jwt(verified) => Maker::Jwt(verified.holder()),
            Basis::Lasting if self.is_anonymous() => Maker::Anybody,
            // Only a handshake shows that a certificate is revoked, and the token's holder makes none with it.
            Basis::Lasting | Basis::Signed(_) => {
                let detail = "the token would outlast the revocation of your credential: ask with a token of the \
                              configuration, a stored one or a JWT";
                return Err(ApiError::new(error::FORBIDDEN, detail));
            }
        })
    }

    /// The holder of a token, which is given without its prefix.
    pub(super) async fn verify_signed(
        &self,
        token: &str,
        presented: Presented<'_>,
    ) -> Result<Authenticated, Failure> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Reason::TooLarge.because(format!("a session's token has {} bytes", token.len())));
        }
        let malformed = || Reason::Malformed.because("it only begins like the token of a session");
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| malformed());
        // A third part is for routers.
        let mut parts = token.split('.');
        let (json, signature) = parts.next().zip(parts.next()).ok_or_else(malformed)?;
        let (json, signature) = (decode(json)?, decode(signature)?);
        let claims: Claims = serde_json::from_slice(&json).map_err(|_| malformed())?;
        let expires = Timestamp(claims.expires);
        if (self.0.clock)() >= expires {
            return Err(Reason::Expired.because(format!("a session's token expired at {expires}")));
        }
        let public = self.public_key(claims.key, presented).await?;
        let verified = UnparsedPublicKey::new(&ED25519, &public).verify(&json, &signature);
        verified.map_err(|_| Reason::Signature.because("no node has signed this token of a session"))?;

        let ended = || Reason::UnknownToken.because("the maker of a session's token is revoked or replaced");
        let maker = self.find_maker(&claims, &public).await?;
        let maker = maker.filter(|maker| seal(&public, &maker.basis) == claims.seal).ok_or_else(ended)?;
        let principal = Principal {
            credential: format!("session:{}", maker.principal.credential).into(),
            // Rules of approvals ask for roles, and mean the maker's staff rather than its customers.
            roles: Arc::new([]),
            grant: maker.principal.grant.within(claims.scope.needed_rights()),
            scope: Some(Arc::new(claims.scope)),
            ..Principal::clone(&maker.principal)
        };
        let signed = Signed { key: claims.key, expires, maker: maker.basis };
        Ok(Authenticated { principal: Arc::new(principal), basis: Basis::Signed(Arc::new(signed)) })
    }

    async fn public_key(&self, id: u64, presented: Presented<'_>) -> Result<Digest, Failure> {
        let unknown = || Reason::UnknownKey.because("the cluster lacks the key of a session's token");
        let store = self.store().ok_or_else(unknown)?;
        if let Some(public) = store.public_key(id) {
            return Ok(public);
        }
        // Another node may have stored it a moment ago. Anybody can cause this, so it is limited.
        let limited = presented.is_limited.then_some(presented.address);
        limited.map_or(Ok(()), |address| self.0.failures.check(address))?;
        let has_caught_up = store.catch_up().await;
        store.public_key(id).ok_or_else(|| {
            limited.into_iter().for_each(|address| self.0.failures.count(address));
            if has_caught_up {
                unknown()
            } else {
                Reason::IssuerUnavailable.because("shard 0 cannot be read")
            }
        })
    }

    async fn find_maker(&self, claims: &Claims, public: &Digest) -> Result<Option<Authenticated>, Failure> {
        let digest = match &claims.maker {
            Maker::Anybody => {
                let lasting = |principal| Authenticated { principal, basis: Basis::Lasting };
                return Ok(self.0.anybody.clone().map(lasting));
            }
            Maker::Jwt(holder) => {
                let verified = self.0.issuers.recall_holder(holder, &self.0.directory).await?;
                return Ok(Some(verified.into()));
            }
            Maker::Configured => {
                let has_seal = |digest: &Digest| seal(public, &Basis::Token(*digest)) == claims.seal;
                self.0.tokens.read().keys().copied().find(has_seal)
            }
            Maker::Stored(id) => self.store().and_then(|store| store.digest_of(*id)),
        };
        let Some((digest, credential)) = digest.and_then(|digest| Some((digest, self.find(&digest)?))) else {
            return Ok(None);
        };
        Ok(Some(Authenticated { principal: self.unexpired(credential)?, basis: Basis::Token(digest) }))
    }

    /// Whether a token that was accepted still would be.
    pub(super) fn is_still_signed(&self, signed: &Signed) -> bool {
        (self.0.clock)() < signed.expires
            && self.store().is_some_and(|store| store.public_key(signed.key).is_some())
            && self.holds(&signed.maker)
    }

    pub(super) fn store(&self) -> Option<Arc<dyn TokenStore>> {
        self.0.store.get()?.upgrade()
    }
}

#[cfg(test)]
mod tests;
