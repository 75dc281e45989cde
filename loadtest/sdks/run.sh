#!/usr/bin/env bash
# Installs the SDKs of Orchestra and Restate, and compares them: `run.sh ORCHESTRA-PROGRAM [--quick] [--help]`.
set -euo pipefail
program=$(realpath "${1:?the orchestra program}")
shift
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
command -v npm >/dev/null || deploy/dev/setup.sh lint
python=$(deploy/dev/python.sh bench-sdks grpcio==1.86.1 protobuf==7.37.1 \
  restate-sdk==1.5.5 uvicorn==0.59.0 zttp==0.0.35 aiohttp==3.14.5)
modules=$(dirname "$(deploy/dev/npm.sh restate @restatedev/restate-server@1.8.1 @restatedev/restate-sdk@1.18.4)")
restate=$(find "$modules" -type f -path '*/bin/restate-server' -size +1M)
(cd crates/sdk/typescript && npm ci --silent)
ln -sfn "$PWD/crates/sdk/typescript" "$modules/orchestra-sdk"
# Node finds packages in the directories above a program.
cp loadtest/sdks/roles.mjs "$modules/.."

export PYTHONPATH=$PWD/crates/sdk/python/src:$PWD/crates/testkit/python
exec deploy/dev/isolated.sh "$python/python" -B loadtest/sdks/bench.py --orchestra "$program" --restate "$restate" \
  --roles "$modules/../roles.mjs" --directory "$target" "$@"
