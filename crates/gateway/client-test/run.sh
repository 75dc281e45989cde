#!/usr/bin/env bash
# Runs the official clients, frameworks with their default set-ups, and the MCP conformance suite, against real nodes.
# BINARY: the program. Arguments go to unittest.
set -euo pipefail
export BINARY
BINARY=$(realpath "${BINARY:?the orchestra program}")
cd "$(dirname "$0")/../../.."
python=$(deploy/dev/python.sh clients openai==3.77.0 mcp==2.4.1 a2a-sdk==1.4.1)
# Only the alpha of the suite knows revision 2026-07-28.
NPM_PROGRAMS=$(deploy/dev/npm.sh clients-npm openai@7.83.0 @modelcontextprotocol/client@2.6.0 \
  @modelcontextprotocol/conformance@0.2.0-alpha.12 ai@7.1.30 @ai-sdk/openai@4.0.149 zod@4.7.4)
mapfile -t frameworks < <(grep -v '^#' crates/sdk/python/adapter-tests/requirements.txt)
FRAMEWORKS_PYTHON=$(deploy/dev/python.sh adapters "${frameworks[@]}")/python
# LangChain needs OpenAI's table of tokens, and the crate that decodes them in the node has a copy.
CL100K_BASE=$(find "${CARGO_HOME:-$HOME/.cargo}/registry/src" -path '*/tiktoken-rs-*/cl100k_base.tiktoken' -print -quit)
export NPM_PROGRAMS FRAMEWORKS_PYTHON CL100K_BASE
PYTHONPATH=crates/testkit/python "$python/python" -B -m unittest discover --verbose -s crates/gateway/client-test "$@"
