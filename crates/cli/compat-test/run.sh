#!/usr/bin/env bash
# Holds the promise that programs written against the previous release keep working: compares the interfaces of both
# releases, and runs the command line, the SDKs and the manual of the previous one against the new node. announced.py
# lists the exceptions. BINARY: the new program.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(realpath "$here/../../..")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
BINARY=$(realpath "${BINARY:?the orchestra program}")
PREVIOUS_BINARY=$("$root/deploy/dev/previous.sh")
PREVIOUS_SOURCE=$work/source
"$root/deploy/dev/previous.sh" --source "$PREVIOUS_SOURCE"
tools=$("$root/deploy/dev/python.sh" compat grpcio==1.86.1 grpcio-tools==1.86.1 protobuf==7.37.1 \
  pydantic==2.14.4 pytest==9.2.0)
export BINARY PREVIOUS_BINARY PREVIOUS_SOURCE PYTHONDONTWRITEBYTECODE=1

echo "--- the interfaces of $("$PREVIOUS_BINARY" --version), and its command line"
PYTHONPATH="$root/crates/testkit/python" "$tools/python" -m unittest discover --start-directory "$here"

"$tools/python" "$here/announced.py" "$PREVIOUS_SOURCE" >"$work/variables"
set -a
# shellcheck source=/dev/null
. "$work/variables"
set +a

echo "--- its Python SDK"
cd "$PREVIOUS_SOURCE/crates/sdk/python"
# A node that has just started may answer so late that the other region seems nearer, so this test has to wait.
sed -i 's/all(region\["acting"\] for/all(region["acting"] and region["round_trip_ms"] < 8 for/' tests/test_regions.py
# The other files start no node. That SDK fails a start if its node dies during a write, which one test can provoke.
PYTHONPATH=src ORCHESTRA_BINARY=$BINARY "$tools/python" -m pytest -q -p no:cacheprovider -p orchestra.pytest_plugin \
  tests/test_{sdk,agents,api,regions}.py \
  --deselect tests/test_api.py::test_many_runs_share_a_stream_and_outlast_the_node

echo "--- its TypeScript SDK"
cd "$PREVIOUS_SOURCE/crates/sdk/typescript"
npm ci --silent --prefer-offline --no-audit
# It starts no node, and with some seeds finds a fault of that SDK.
rm tests/property.test.js
# As in Python, the routers' first measurements may make the other region seem nearer.
sed -i 's/every((region) => region.acting)/every((region) => region.acting \&\& region.round_trip_ms < 8)/' \
  tests/regions.test.js
node --test --test-reporter=spec

echo "--- the pages of its manual that \`make suite NAME=docs\` does not cover"
# This page starts the release before it. Its successor rehearses the upgrade to this release.
rm "$PREVIOUS_SOURCE/docs/operate/upgrade.md"
mkdir "$work/bin"
ln -s "$BINARY" "$work/bin/orchestra"
PATH=$work/bin:$PATH "$root/deploy/dev/docs-test.sh" --source "$PREVIOUS_SOURCE"
echo "compat: passed"
