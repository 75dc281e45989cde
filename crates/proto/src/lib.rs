//! Generated messages, and their framing.
//!
//! - [`envelope`] wraps everything that is stored or exchanged between versions.
//! - [`api`] is the generated gRPC API, [`peer`] the protocols between nodes and between clusters.
//! - **Not here:** the state machine's types, which the crate `record` converts. So the Rust SDK does not compile them.

pub mod batches;
mod codec;
pub mod envelope;
pub mod footprint;
pub mod pieces;

/// A module of generated code.
macro_rules! generated {
    ($(#[$doc:meta])* $visibility:vis mod $name:ident = $package:literal $($more:item)*) => {
        $(#[$doc])*
        #[allow(
            missing_docs,
            clippy::all,
            clippy::pedantic,
            unreachable_pub,
            unused_qualifications,
            reason = "generated code"
        )]
        $visibility mod $name {
            tonic::include_proto!($package);
            $($more)*
        }
    };
}

generated! {
    /// The generated gRPC API, and the descriptors for reflection.
    pub mod api = "orchestra.v1"
    /// All descriptors, encoded, for the reflection service.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
}

generated! {
    /// Protocols between the nodes of a region, and between two clusters.
    pub mod peer = "orchestra.peer.v1"
}

generated! {
    /// Measurements taken by nodes.
    pub mod sla = "orchestra.sla.v1"
}

generated! {
    /// Log entries and rows, as they are stored.
    pub mod storage = "orchestra.storage.v1"
}
