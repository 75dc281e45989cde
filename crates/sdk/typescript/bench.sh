#!/usr/bin/env bash
# Measures what the adapter for the Vercel AI SDK adds to a call of a model: `bench.sh PROGRAM [CALLS]`.
set -euo pipefail
ORCHESTRA_BINARY=$(realpath "${1:?the orchestra program}")
export ORCHESTRA_BINARY
cd "$(dirname "$0")"
npm ci --silent
node bench.js "${@:2}"
