#!/usr/bin/env bash
# Checks and tests the Python SDK, and runs the commands of its README.
# BINARY: the program. TOOLS: a directory for Python packages.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export BINARY
BINARY=$(realpath "${BINARY:?the orchestra program}")
tools=$(realpath -m "${TOOLS:?a directory for Python packages}")
packages="grpcio==1.86.1 protobuf==7.37.1 mypy==2.5.0 ruff==0.17.8 pydantic==2.14.4 pytest==9.2.0"
if [ "$(cat "$tools/installed" 2>/dev/null)" != "$packages" ]; then
  python3 -m venv "$tools"
  # shellcheck disable=SC2086 # each package is a word
  "$tools/bin/pip" install --quiet --disable-pip-version-check $packages
  echo "$packages" > "$tools/installed"
fi
"$tools/bin/pip" install --quiet --disable-pip-version-check "$here"
isolated=$here/../../../deploy/dev/isolated.sh
cd "$here"
"$tools/bin/python" generate.py --check
"$tools/bin/ruff" check --no-cache .
"$tools/bin/ruff" format --no-cache --check .
"$tools/bin/mypy" --cache-dir=/dev/null
ORCHESTRA_BINARY=$BINARY PYTHONDONTWRITEBYTECODE=1 "$isolated" "$tools/bin/python" -m pytest -q -p no:cacheprovider
PATH="$tools/bin:$(dirname "$BINARY"):$PATH" "$isolated" "$here/../../../docs/run-blocks.sh" README.md
