//! The binary from outside: the API over HTTP, the command line, bad input, secrets, full disks.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod api;
mod backup;
mod bad_input;
mod bootstrap;
mod cache;
mod command_line;
mod consistency_check;
mod data_compatibility;
mod definitions;
mod dev;
mod disk;
mod evaluation;
mod fixture;
mod grpc;
mod hardening;
mod history;
mod http_semantics;
mod logs;
mod memory;
mod node_removal;
mod ownership;
mod parts;
mod placement;
mod prometheus;
mod queueing;
mod queues;
mod quorum;
mod regions;
mod rejoin;
mod router;
mod s3;
mod schedules;
mod scheduling;
mod secrets;
mod shutdown;
mod sla;
mod snapshot;
mod standby;
mod tasks;
mod tls;
mod tools;
mod traces;
mod worker_failover;
mod workers;
