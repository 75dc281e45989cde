#!/usr/bin/env bash
# `make bench NAME=…`: the benchmarks, on a plain release build.
set -euo pipefail
# shellcheck source=deploy/dev/menu.sh
. "$(dirname "$0")/../deploy/dev/menu.sh"
programs=$target/release
loadtest() { "$programs/loadtest" "$@" --directory "$target"; }

case ${1:-} in
  node) ## Measures one cluster against the targets of docs/benchmarks.md: ONLY=part-of-a-name.
    build_optimized
    loadtest bench --only "${ONLY:-}"
    ;;
  regions) ## Measures replication and a world's targets over emulated links: STEADY=seconds without a takeover. Needs root.
    build_optimized
    "$programs/chaos" link --steps 3000 --seconds 30
    "$programs/chaos" link --backlog 100 --loss 0 --mbit 100 --queue 50
    "$programs/chaos" link --backlog 100 --loss 0 --mbit 40 --queue 320
    "$programs/chaos" moves
    "$programs/chaos" targets --steady-seconds "${STEADY:-60}"
    ;;
  previous) ## Compares the throughput with that of the previous release, in alternation.
    deploy/dev/setup.sh
    previous=$(deploy/dev/previous.sh --release)
    build_optimized
    loadtest versus "$previous"
    ;;
  encryption) ## Compares the throughput of encrypted clusters with that of plain ones, in alternation. The target is 90 %.
    build_optimized
    loadtest versus --encryption
    ;;
  load) ## Runs a load test on a new cluster of three nodes, with a verdict: SCENARIO=name-or-file.
    build_optimized
    loadtest run "${SCENARIO:-mixed}" --nodes 3 --out "$target/load"
    ;;
  peers) ## Runs the same agent on Orchestra and Restate, and updates the comparison in docs/benchmarks.md.
    deploy/dev/setup.sh
    previous=$(deploy/dev/previous.sh --release)
    build_optimized
    server=$(deploy/dev/peers.sh "$target")
    deploy/dev/isolated.sh "$programs/loadtest" peers --restate "$server" --previous "$previous" \
      --directory "$target" --write docs/benchmarks.md
    ;;
  scale) ## Measures what a step of that agent costs, by shards and by nodes.
    deploy/dev/setup.sh peers
    build_optimized
    deploy/dev/isolated.sh "$programs/loadtest" scale --directory "$target"
    ;;
  growth) ## Measures the busiest of 3, 6, 9 and 12 nodes, with the previous release as the control. Needs root.
    deploy/dev/setup.sh peers
    previous=$(deploy/dev/previous.sh --release)
    build_optimized
    growth() { deploy/dev/isolated.sh "$programs/loadtest" scale --nodes 3,6,9,12 --directory "$target" "$@"; }
    # The control misses the targets.
    growth --program "$previous" --parts work --steps 80 --seconds 15 || true
    status=0
    # Among fewer sessions, chance decides which node stores most.
    growth --parts work --steps 600 --seconds 60 || status=1
    growth --parts rate,move --seconds 15 || status=1
    growth --parts move --steps 250 || status=1
    exit $status
    ;;
  ledger) ## Measures the ledger's share of a step, and a month's reports: PROGRAMS=a directory with finished ones.
    if [ -n "${PROGRAMS:-}" ]; then programs=$PROGRAMS; else build_optimized; fi
    loadtest ledger
    ;;
  overload) ## Measures completions beyond capacity, and memory: ONLY=memory PROGRAMS=a directory. Needs root.
    if [ -n "${PROGRAMS:-}" ]; then programs=$PROGRAMS; else build_optimized; fi
    loadtest overload --only "${ONLY:-}"
    ;;
  breadth) ## Times each feature through each interface at two sizes: ONLY=part-of-a-name, BINARY_UNDER_TEST=, QUICK=1.
    [ -n "${BINARY_UNDER_TEST:-}" ] || build_optimized
    loadtest/breadth/run.sh "${BINARY_UNDER_TEST:-$programs/orchestra}" --only "${ONLY:-}" ${QUICK:+--quick}
    ;;
  sdks) ## Compares the Python and TypeScript SDKs with Restate's: BINARY_UNDER_TEST=a finished program, QUICK=1.
    [ -n "${BINARY_UNDER_TEST:-}" ] || make --no-print-directory release
    loadtest/sdks/run.sh "${BINARY_UNDER_TEST:-$target/dist/orchestra}" ${QUICK:+--quick}
    ;;
  adapters) ## Measures what each adapter for an agent framework adds to a call of a model, against the target of 3 ms.
    deploy/dev/setup.sh testing
    build_optimized
    status=0
    crates/sdk/python/adapter-tests/run.sh "$programs/orchestra" bench || status=1
    crates/sdk/typescript/bench.sh "$programs/orchestra" || status=1
    exit $status
    ;;
  turns) ## Checks that the 100th message of a chat costs a worker at most twice what the second does: QUICK=1.
    deploy/dev/setup.sh testing
    build_optimized
    loadtest/turns/run.sh "$programs/orchestra" ${QUICK:+1}
    ;;
  chat) ## Compares chat calls through Orchestra and LiteLLM's proxy with those to the vendor itself: QUICK=1.
    build_optimized
    loadtest/chat/run.sh "$programs/orchestra" ${QUICK:+--quick}
    ;;
  jwt) ## Measures what a JWT costs a node, at its first use and once it is known, against the target of 5 µs.
    deploy/dev/setup.sh
    cargo run --locked --release -p auth --example jwt_cost
    ;;
  *) list_names "${1:-}" ;;
esac
