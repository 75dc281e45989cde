//! Who owns the shards that several clusters hold.
//!
//! One cluster **owns** the shards and takes their commands. The others apply its entries. Their **witness**, a cluster
//! that spans the same places, records the owner ([`Witness`]).
//!
//! - The owner acts only while the witness consents ([`Lease`]), for a limited time at once.
//! - Once the witness has not consented for long enough, another cluster can take over. It gets the number of a new
//!   epoch, so that nobody mistakes entries of the former owner for its own.
//! - An owner may agree to be replaced well before its lease ends ([`Span`]). After that time it only holds on.
//! - An entry that another cluster has applied survives the loss of the owner: of two standbys, whichever takes over
//!   first gets what the other has.
//! - An owner acknowledges without a standby only once the witness has recorded that, and refuses every takeover until
//!   a standby has caught up ([`Standbys`]).
//! - An owner whose clock has stood still gives up its lease before it counts another confirmation ([`PeerClock`]).
//! - The witness also divides the limits of tenants among the regions of a world ([`Escrow`]).
//!
//! Nothing here reads a clock, waits, or sends anything: callers pass in what has happened, and carry out the result.
//!
//! - **Invariant:** two clusters never answer or begin calls as owner at the same time, if clocks run at the same rate
//!   within [`Terms::margin`].
//! - **Invariant:** every later owner has what an owner has acknowledged, unless an operator forces a takeover.
//! - **Not here:** connections, storage.
//!
//! Raft groups with voters in every region would need one protocol only. But every commit would take a round trip
//! between regions, elections would take seconds, and no region could go on alone. With the standbys' consent in place
//! of a witness, each would have to remember in every shard whom it has promised not to replace.
//!
//! The tests run the clusters and their witness in virtual time, with lost and late messages, one-way cuts and paused
//! machines. They also break each rule in turn, to show that this is noticed.

mod lease;
mod shares;
mod stall;
mod witness;

pub use lease::{Lease, Promise, SHORT_TERMS, Span, Terms};
pub use shares::{Escrow, Grant, Holding, Report, SHARE_TERMS};
pub use stall::PeerClock;
pub use witness::{Claim, Standbys, Witness};
