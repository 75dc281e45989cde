//! Who sends a request, what they may do, and how often.
//!
//! - **Invariant:** a request's tenant follows from its token alone; without tokens there is one tenant.

mod grant;
mod principal;
mod rate;
mod roles;
mod tokens;

pub use api::Right;
pub use grant::Grant;
pub use principal::Principal;
pub use rate::{BucketStates, RateLimits, Rates};
pub use roles::{CLUSTER_ADMIN, LEGACY, Roles, token_roles};
pub use tokens::{Tokens, authorization};
