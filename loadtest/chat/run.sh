#!/usr/bin/env bash
# Compares chat calls through Orchestra and through LiteLLM's proxy: `run.sh PROGRAM [--quick]`.
set -euo pipefail
program=$(realpath "${1:?the orchestra program}")
shift
cd "$(dirname "$0")/../.."
python=$(deploy/dev/python.sh litellm 'litellm[proxy]==1.108.36')
isolated=(unshare --map-root-user --net)
if ! "${isolated[@]}" true 2>/dev/null; then
  echo "warning: without a network namespace, the programs are not kept to loopback" >&2
  isolated=()
fi
PYTHONPATH=crates/testkit/python exec "${isolated[@]}" "$python/python" -B loadtest/chat/bench.py "$program" \
  --directory "${CARGO_TARGET_DIR:-target}" "$@"
