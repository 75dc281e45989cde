#!/usr/bin/env bash
# Checks and tests the adapters with the frameworks' pinned releases: `run.sh PROGRAM [ARGUMENTS OF PYTEST]`.
# `run.sh PROGRAM bench [CALLS]` measures what they add to a call of a model.
set -euo pipefail
ORCHESTRA_BINARY=$(realpath "${1:?the orchestra program}")
shift
cd "$(dirname "$0")"
mapfile -t packages < <(grep -v '^#' requirements.txt)
tools=$(../../../../deploy/dev/python.sh adapters "${packages[@]}")
export ORCHESTRA_BINARY PYTHONPATH=$PWD/../src:$PWD/../../../testkit/python
export PYTHONDONTWRITEBYTECODE=1 OPENAI_AGENTS_DISABLE_TRACING=1 LANGSMITH_TRACING=false OTEL_SDK_DISABLED=true
if [ "${1:-}" = bench ]; then
  exec "$tools/python" bench.py "${@:2}"
fi
# The adapter of release 0.4, with which test_deploys.py begins tasks, cannot import a later Pydantic AI.
old=$(../../../../deploy/dev/python.sh adapters-0.4 --no-deps pydantic-ai-slim==2.85.0 pydantic-graph==2.85.0)
PACKAGES_0_4=$("$old/python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
export PACKAGES_0_4
"$tools/mypy" --config-file mypy.ini --cache-dir "$tools/../cache"
"$tools/pytest" -q -p no:cacheprovider -p no:langsmith_plugin "$@"
