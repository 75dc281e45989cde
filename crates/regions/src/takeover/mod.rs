//! Changes of the owner: by an operator, or by a standby itself with the consent of a witness.

mod consent;
pub(crate) mod losses;
mod orphans;
mod promote;
pub(crate) mod rejoin;
mod salvage;
mod steadiness;
mod witness;
