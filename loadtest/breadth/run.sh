#!/usr/bin/env bash
# Installs the SDKs, and times every feature through every interface: `run.sh ORCHESTRA-PROGRAM [--quick] [--help]`.
set -euo pipefail
program=$(realpath "${1:?the orchestra program}")
shift
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
command -v npm >/dev/null || deploy/dev/setup.sh lint
python=$(deploy/dev/python.sh breadth grpcio==1.86.1 protobuf==7.37.1)
(cd crates/sdk/typescript && npm ci --silent)

export PYTHONPATH=$PWD/crates/sdk/python/src:$PWD/crates/testkit/python
exec deploy/dev/isolated.sh "$python/python" -B loadtest/breadth/bench.py "$program" --directory "$target" "$@"
