//! Checks of this repository's conventions.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod capabilities;
mod layers;
mod modules;
mod tidy;
