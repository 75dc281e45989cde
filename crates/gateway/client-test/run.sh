#!/usr/bin/env bash
# Runs the official OpenAI and MCP clients, and the MCP conformance suite, against real nodes. BINARY: the program.
# Arguments go to unittest.
set -euo pipefail
export BINARY
BINARY=$(realpath "${BINARY:?the orchestra program}")
cd "$(dirname "$0")/../../.."
python=$(deploy/dev/python.sh clients openai==3.77.0 mcp==2.4.1)
# Only the alpha of the suite knows revision 2026-07-28.
NPM_PROGRAMS=$(deploy/dev/npm.sh clients-npm openai@7.83.0 @modelcontextprotocol/client@2.6.0 \
  @modelcontextprotocol/conformance@0.2.0-alpha.12)
export NPM_PROGRAMS
PYTHONPATH=crates/testkit/python "$python/python" -B -m unittest discover --verbose -s crates/gateway/client-test "$@"
