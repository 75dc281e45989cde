//! Changes of the owner: by an operator, or by a standby itself with the consent of a witness.

mod alone;
mod consent;
pub(crate) mod losses;
mod move_back;
mod orphans;
mod promote;
pub(crate) mod rejoin;
pub(crate) mod restored;
mod salvage;
mod steadiness;
mod stranded;
