//! Test support: runs real node processes, and checks recorded client histories.

mod authority;
mod cgroup;
pub mod checks;
mod cluster;
mod daemon;
mod expect;
mod heavy;
pub mod history;
mod logs;
mod node;
pub mod plot;
mod ports;
mod redis;
mod requirements;
mod scripted_vendor;
mod server_events;
mod signer;
mod skewed_clock;
mod small_disk;
mod starts;
mod state_size;

pub use authority::Authority;
pub use cgroup::Cgroup;
pub use cluster::{Cluster, HostSpec, Hosts, Loopback, Zones, client, copy_directory, positions};
pub use daemon::Daemon;
pub use expect::expect_file;
pub use heavy::{Heavy, HeavyLoads};
pub use logs::WithLogs;
pub use node::{NodeProcess, NodeSpec, binary, wait_until};
pub use ports::free_address;
pub use redis::RedisServer;
pub use requirements::{not_run, previous_binary, python_with};
pub use scripted_vendor::{Piece, ScriptedVendor};
pub use server_events::ServerEvents;
pub use signer::Signer;
pub use skewed_clock::skewed_clock;
pub use small_disk::SmallDisk;
pub use starts::{
    ADMISSION_TIMEOUT, REFUSAL_PAUSE, SendAdmitted, StartAnswer, ended_sessions_of, sessions_of,
};
pub use state_size::state_bytes;
