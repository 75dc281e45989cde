#!/usr/bin/env bash
# Compares what the 100th message of a chat costs a worker with the second: `run.sh PROGRAM [CHATS]`.
set -euo pipefail
ORCHESTRA_BINARY=$(realpath "${1:?the orchestra program}")
shift
cd "$(dirname "$0")/../.."
agents=$PWD/crates/sdk/python/adapter-tests
mapfile -t packages < <(grep -v '^#' "$agents/requirements.txt")
python=$(deploy/dev/python.sh adapters "${packages[@]}")
(cd crates/sdk/typescript && npm ci --silent)
export ORCHESTRA_BINARY PYTHONPATH=$PWD/crates/sdk/python/src:$PWD/crates/testkit/python:$agents
export PYTHONDONTWRITEBYTECODE=1 OPENAI_AGENTS_DISABLE_TRACING=1 LANGSMITH_TRACING=false OTEL_SDK_DISABLED=true
exec deploy/dev/isolated.sh "$python/python" loadtest/turns/bench.py "$@"
