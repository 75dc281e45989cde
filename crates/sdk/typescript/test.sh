#!/usr/bin/env bash
# Checks and tests the TypeScript SDK, and runs the commands of its README with the package as users get it.
# BINARY: the program. TOOLS: a directory for packages.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export BINARY
BINARY=$(realpath "${BINARY:?the orchestra program}")
tools=$(realpath -m "${TOOLS:?a directory for packages}")
isolated=$here/../../../deploy/dev/isolated.sh
cd "$here"
npm ci --silent
npm run --silent check
"$isolated" npm test --silent
mkdir -p "$tools"
package=$(npm pack --silent --pack-destination "$tools")
# Programs find packages in the directories above them.
npm install --silent --no-save --prefix "$tools" "$tools/$package"
TMPDIR="$tools" PATH="$(dirname "$BINARY"):$PATH" "$isolated" "$here/../../../docs/run-blocks.sh" README.md
