#!/usr/bin/env bash
# Sends requests that are made of /openapi.json, and some that break it, to a node without tokens and to one with them, as
# a tenant and as an administrator. Fails on a 5xx, and on an answer that is not what the document says. Then has a client
# generated from it do a session, and others' readers read /metrics and the histograms of a load.
# BINARY: the program. EXAMPLES: how many an operation. SEED: what they are drawn with.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${BINARY:?the orchestra program}")
tools=$(realpath -m "${TOOLS:?a directory for the tool}")
examples=${EXAMPLES:-50} seed=${SEED:-$RANDOM}
packages="schemathesis==4.32.5 openapi-python-client==0.29.1 prometheus_client==0.27.0 hdrhistogram==0.10.8"
if [ "$(cat "$tools/installed" 2>/dev/null)" != "$packages" ]; then
  python3 -m venv "$tools"
  # shellcheck disable=SC2086 # each package is a word
  "$tools/bin/pip" install --quiet --disable-pip-version-check $packages
  echo "$packages" > "$tools/installed"
fi
work=$(mktemp -d)
node=
stop() { [ -z "$node" ] || { kill "$node" 2>/dev/null || true; wait "$node" 2>/dev/null || true; }; node=; }
trap 'stop; rm -rf "$work"' EXIT
free() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
start() { # a configuration
  stop
  printf '%s' "$1" > "$work/node.toml"
  http=$(free)
  "$binary" node --found --config "$work/node.toml" --data-dir "$work/$http" --http "127.0.0.1:$http" \
    --grpc "127.0.0.1:$(free)" --peer "127.0.0.1:$(free)" > "$work/log" 2>&1 &
  node=$!
  for _ in $(seq 300); do
    curl -sf "http://127.0.0.1:$http/health/ready" > /dev/null && return
    kill -0 "$node" 2>/dev/null || break
    sleep 0.1
  done
  echo "the node is not ready:"; tail -20 "$work/log"; exit 1
}
try() { # what it is, and more arguments
  local what=$1
  shift
  echo "--- $what, seed $seed"
  cd "$work"
  "$tools/bin/schemathesis" --config-file "$here/schemathesis.toml" run "http://127.0.0.1:$http/openapi.json" \
    --max-examples "$examples" --seed "$seed" --no-color --request-timeout 30 "$@" > "$work/out" 2>&1 \
    || { cat "$work/out"; tail -20 "$work/log"; echo "FAILED: $what; repeat with SEED=$seed EXAMPLES=$examples"; exit 1; }
  grep -E "generated|Tested:" "$work/out"
  kill -0 "$node" || { tail -20 "$work/log"; echo "FAILED: the node ended"; exit 1; }
}
start 'simulated.enabled = true'
try "everybody, without tokens" --exclude-checks ignored_auth

echo "--- a generated client"
cd "$work"
curl -sf "http://127.0.0.1:$http/openapi.json" > openapi.json
PATH="$tools/bin:$PATH" openapi-python-client generate --path openapi.json --output-path client --meta none > out 2>&1 \
  || { cat out; exit 1; }
cp "$here/client.py" do.py
"$tools/bin/python" do.py "http://127.0.0.1:$http"
echo "--- strict readers of /metrics"
curl -sf "http://127.0.0.1:$http/metrics" | promtool check metrics
curl -sf -H 'Accept: application/openmetrics-text' "http://127.0.0.1:$http/metrics" | "$tools/bin/python" -c '
import sys
from prometheus_client.openmetrics.parser import text_string_to_metric_families as read
print(len(list(read(sys.stdin.read()))), "families")'
echo "--- a reader of HDR histograms"
# Whether three seconds of load are steady depends on the machine, and does not matter here.
"$(dirname "$binary")/loadtest" run one --url "http://127.0.0.1:$http" --rate 20 --seconds 3 --warm-up-seconds 0 --out load > out 2>&1 \
  || [ "$(grep VIOLATION out | cut -d: -f2)" = " not steady" ] || { cat out; exit 1; }
"$tools/bin/python" -c '
from hdrh.histogram import HdrHistogram
from hdrh.log import HistogramLogReader
log = HistogramLogReader("load/one.hlog", HdrHistogram(1, 3600 * 10**6, 3))
counted = sum(interval.get_total_count() for interval in iter(log.get_next_interval_histogram, None))
assert 0 < counted <= 60, counted
print(counted, "sessions")'

export TENANT_TOKEN="tenant-$(head -c 12 /dev/urandom | od -An -tx1 | tr -d ' \n')"
export ADMIN_TOKEN="admin-$(head -c 12 /dev/urandom | od -An -tx1 | tr -d ' \n')"
start '[[tokens]]
tenant = "alpha"
token_env = "TENANT_TOKEN"
[[tokens]]
tenant = "ops"
token_env = "ADMIN_TOKEN"
admin = true
'
try "a tenant" --header "Authorization: Bearer $TENANT_TOKEN"
try "an administrator" --header "Authorization: Bearer $ADMIN_TOKEN"
echo "api-test: passed"
