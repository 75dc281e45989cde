#!/usr/bin/env bash
# Runs the Rust tests that a filter of cargo-nextest selects.
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=$(deploy/dev/cargo-tools.sh nextest cargo-nextest@0.9.132)
exec "$tools/cargo-nextest" nextest run --locked --workspace --filterset "${1:?a filter, such as all()}"
