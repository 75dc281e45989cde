//! Who sends a request, what they may do, and how often.
//!
//! - **Invariant:** a request's tenant follows from its credential alone; without credentials there is one tenant.
//! - **Invariant:** tokens are kept only as digests.
//! - **Invariant:** why a credential is wrong goes to the log, and never to the client.

mod certificates;
mod credential;
mod directory;
mod failure;
#[cfg(test)]
mod fixture;
mod grant;
mod jwt;
mod principal;
mod rate;
mod roles;
mod scope;
mod tokens;

pub use api::Right;
pub use certificates::{Certificate, Certificates};
pub use credential::{Credential, Digest, Identity, TokenStore, digest, short_digest};
pub use directory::Directory;
pub use failure::Failure;
pub use grant::Grant;
pub use jwt::{ClaimRules, IssuerOptions, KeySource, SecretReader, SignatureAlgorithm, Tenancy, check_url};
pub use principal::Principal;
pub use rate::{BucketStates, RateLimits, Rates};
pub use roles::{CLUSTER_ADMIN, LEGACY, Roles, token_roles};
pub use scope::{Scope, Target};
pub use tokens::{Authenticated, Options, Presented, SigningKey, Tokens, authorization};
