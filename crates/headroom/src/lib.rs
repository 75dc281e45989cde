//! The memory of a process from which everything large draws.
//!
//! Whoever is about to hold much takes a [`Lease`] from the [`Pool`] of its [`Use`]:
//! `headroom::pool(Use::Requests).try_reserve(tenant, bytes)`. Memory belongs to the process, so [`pool`] needs no
//! wiring: it is sized from the machine, and `server` resizes it for `capacity.memory_mib`. A test makes a [`Headroom`]
//! of its own.
//!
//! - **Invariant:** no use starves another. Each has an eighth to itself, and all share the other half.
//! - **Invariant:** tenants take turns, and one that holds memory leaves some for those that hold none.
//! - **Invariant:** a use always advances. If all its holders wait in [`Lease::grow`], the oldest exceeds the limit, as
//!   does a lease that is alone. So a use exceeds its limit by at most one lease, and by what is overdrawn.
//! - The first [`FREE_BYTES`] of a lease do not count, and take no lock.
//!
//! Two rules keep callers from waiting in a circle. The holder of a lease gets more of the same use by growing it,
//! never by waiting for a second one. And it waits only for uses that come later in [`Use`].

mod intake;
mod ledger;
mod limit;
mod pool;
#[cfg(test)]
mod tests;

pub use intake::Intake;
pub use ledger::{Usage, Use};
pub use limit::{machine_bytes, size_for};
pub use pool::{FREE_BYTES, Headroom, Lease, Pool, pool, scaled};
