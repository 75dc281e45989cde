//! Runs the rules in random orders of events, with messages that are lost or late.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]
#![allow(clippy::print_stdout, reason = "how much was explored is the result")]

mod clusters;
mod mutant;
mod shares;
mod witness;
mod world;
