//! Keeps a node within its region's shares of the limits that count all regions together: budgets, quotas and the
//! limits of queues. The rules are those of [`geo::Escrow`].
//!
//! Whoever enforces a limit has a [`Meter`] that reads its use. Every node reports these readings to the witness in
//! rounds, and gets its region's shares. What fits into a share goes on at once. Anything else waits until the share
//! has grown, or the witness says that the world is at the limit.
//!
//! - **Invariant:** a node without limits sends nothing.
//! - **Invariant:** without a witness, or below feature level 5, nothing waits here, and limits count in each region.
//! - **Not here:** the values of limits, which are rows of shard 0. How the nodes of one region keep to its share:
//!   they treat it as those of a single cluster treat the limit.

mod account;
mod budgets;
mod handle;
mod heard;
mod keys;
mod overdraft;
mod resource;
mod rounds;
mod spend_questions;
pub mod wire;

pub use account::{Ask, Full, Taken};
pub use budgets::Balance;
pub use handle::Shares;
pub use overdraft::Overdraft;
pub use resource::{Kind, Meter, NotReady, Reading, Resource};
