//! Who sends a request, what they may do, and how often.
//!
//! - **Invariant:** a request's tenant follows from its token alone; without tokens there is one tenant.

mod principal;
mod rate;
mod tokens;

pub use principal::Principal;
pub use rate::{BucketStates, RateLimits, Rates};
pub use tokens::{Tokens, authorization};
