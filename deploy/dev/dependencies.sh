#!/usr/bin/env bash
# Checks the Rust dependencies: their licences and sources, that none is banned, and that each is used.
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=$(deploy/dev/cargo-tools.sh cargo-tools cargo-deny@0.19.0 cargo-machete@0.9.1)
# cargo-machete has no `--locked`, and would update a stale Cargo.lock.
cargo metadata --quiet --locked --format-version 1 >/dev/null
status=0
"$tools/cargo-deny" --locked check --config .deny.toml --hide-inclusion-graph bans licenses sources || status=1
# Without the metadata, it overlooks the dependencies of tests. It reads neither build.rs nor
# generated code: list what only those use in `ignored` under `[package.metadata.cargo-machete]`.
"$tools/cargo-machete" --with-metadata chaos crates loadtest || status=1
exit "$status"
