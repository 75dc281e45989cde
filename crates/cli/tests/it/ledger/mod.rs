//! The figures of service levels and cost, as users read them. `chaos` recomputes them under load and faults.

mod cost;
mod faults;
mod latency;
mod periods;
mod regions;
mod sessions;
mod statement;
mod support;
mod takeovers;
mod upgrade;
mod workers;
