//! Outside services and clients, as they really behave.

mod a2a;
mod clouds;
mod engine;
mod identity;
mod mcp;
mod responses;
mod vendors;
