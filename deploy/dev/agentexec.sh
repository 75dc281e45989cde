#!/usr/bin/env bash
# Installs agentexec below the given directory, for `make bench-queues`, and prints the path of a Python that has it.
# It needs Python 3.12 or later: PYTHON names one if `python3` is older.
set -euo pipefail
version=0.3.0 python=${PYTHON:-python3}
into="$1/peers/agentexec-$version"
"$(dirname "$0")/setup.sh" testing >&2
if [ ! -e "$into/installed" ]; then
  "$python" -c 'import sys; sys.exit(sys.version_info < (3, 12))' \
    || { echo "error: agentexec needs Python 3.12 or later: set PYTHON" >&2; exit 1; }
  "$python" -m venv --clear "$into"
  "$into/bin/pip" install --quiet --disable-pip-version-check "agentexec==$version" aiosqlite greenlet >&2
  touch "$into/installed"
fi
echo "$into/bin/python"
