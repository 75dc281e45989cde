//! What a credential is worth, and how tokens are found without being kept.

use std::sync::Arc;

use aws_lc_rs::digest::SHA256;
use futures_util::future::BoxFuture;
use ids::Timestamp;

use crate::Principal;

/// The SHA-256 of a token. The time that a comparison of digests takes says nothing about a token.
pub type Digest = [u8; 32];

/// The digest of a token.
#[must_use]
pub fn digest(token: &str) -> Digest {
    let mut bytes = Digest::default();
    bytes.copy_from_slice(aws_lc_rs::digest::digest(&SHA256, token.as_bytes()).as_ref());
    bytes
}

/// The beginning of a digest in hexadecimal, which names a credential without revealing it.
#[must_use]
pub fn short_digest(digest: &Digest) -> String {
    hex::encode(&digest[..8])
}

/// What a credential says about its holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The tenant whose data the holder sees.
    pub tenant: String,
    /// Who the holder is.
    pub subject: Arc<str>,
    /// The id of the credential, never its secret.
    pub credential: Arc<str>,
    /// The names of the holder's roles.
    pub roles: Arc<[String]>,
}

/// What a node knows of a token: whom it stands for, and until when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// The holder of the credential.
    pub principal: Arc<Principal>,
    /// The first moment at which the credential is refused.
    pub expires: Option<Timestamp>,
}

/// Tokens that are created and revoked while the node runs.
pub trait TokenStore: Send + Sync {
    /// The token with this digest, unless it is unknown or revoked. The caller checks the expiry.
    ///
    /// It must not wait: it is called for requests, and once a second for each stream.
    fn find(&self, digest: &Digest) -> Option<Credential>;

    /// The digest of the token with an id, which is the first eight bytes of it.
    fn digest_of(&self, id: u64) -> Option<Digest>;

    /// The public half of a [`SigningKey`](crate::SigningKey), by an id of the same kind, while it is valid.
    fn public_key(&self, id: u64) -> Option<Digest>;

    /// Waits until the store has all that was acknowledged before. Returns whether it has.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
}
