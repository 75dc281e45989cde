//! The state that all regions of a world have in common, as a node of one of them changes and follows it.
//!
//! [`machine::world`] has the rules. Readers need nothing from here: they find that state in the rows of shard 0.

mod change;
mod follow;
mod sources;
mod witness;

pub(crate) use self::change::{change, is_shared, report_cleared};
pub use self::follow::Follower;
