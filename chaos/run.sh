#!/usr/bin/env bash
# `make chaos NAME=…`: the long runs of fault injection. SEED is the seed, or the first of several.
set -euo pipefail
# shellcheck source=deploy/dev/menu.sh
. "$(dirname "$0")/../deploy/dev/menu.sh"
seed=${SEED:-1} seconds=${RUN_SECONDS:-120} out=$target/chaos
chaos() { "$target/debug/chaos" "$@"; }
seeds() { echo "$seed..$((seed + $1 - 1))"; }
clusters() { for nodes in 3 5; do chaos cluster --seed "$1" --nodes $nodes --faults 18; done; }

case ${1:-} in
  crash) ## Kills a node with kill -9 at random moments under load: KILLS=n.
    build
    chaos crash --seed "$seed" --kills "${KILLS:-200}"
    ;;
  key-rotation) ## Kills an encrypted node with kill -9 at 100 moments of each rotation, of its data key and its master key.
    build
    ROTATION_KILLS=100 ROTATION_SEED=$seed cargo test --locked --workspace --test it kill_9_during_either_rotation
    ;;
  cluster) ## Kills, pauses, drains and replaces nodes in clusters of three and five, under load.
    build
    clusters "$seed"
    ;;
  soak) ## 20 seeds of `cluster`, an hour of full load on one node and on three, a join with 1 GiB, a backup of a million sessions.
    build
    for next in $(seq "$seed" $((seed + 19))); do clusters "$next"; done
    build_optimized
    for nodes in 1 3; do "$target/release/loadtest" soak --nodes $nodes --directory "$target"; done
    for test in intake backup; do "$target/release/loadtest" $test --directory "$target"; done
    ;;
  suite) ## Injects every fault of nodes, network, disks and clocks into 3 and 5 nodes, with 20 seeds: SECONDS=n for each.
    build
    deploy/dev/setup.sh testing
    deploy/dev/redis.sh || echo "NOT RUN: faults of vectors in Redis"
    chaos suite --seeds "$(seeds 20)" --nodes 3,5 --seconds "$seconds" --out "$out" --resume
    ;;
  redis) ## Injects every fault of Redis, with one server, a Sentinel and a cluster, 5 seeds each.
    build
    deploy/dev/setup.sh testing
    deploy/dev/redis.sh
    for scenario in redis redis-sentinel redis-cluster; do
      chaos suite $scenario --seeds "$(seeds 5)" --nodes 3 --seconds 0 --out "$out/$scenario" --resume
    done
    ;;
  world) ## Takes a world through 20 seeds of faults, an upgrade, the move back, and the loss of a region and a host.
    previous=$(deploy/dev/previous.sh)
    build
    chaos world --seeds "$(seeds 20)" --jobs 2 --out "$out/world"
    chaos world --seed "$seed" --previous "$previous" --out "$out/world-upgrade"
    chaos world --seed "$seed" --faults kill,rest --out "$out/world-rest"
    chaos world --seed "$seed" --nodes 3 --faults kill-region-and-host,lose-disk,stop --out "$out/world-3-nodes"
    ;;
  regions) ## 20 seeds of every fault between regions that are set up by hand: SECONDS=n OTHER=program of another release.
    build
    for scenario in regions geo; do
      chaos suite $scenario --seeds "$(seeds 20)" --nodes 3 --seconds "$seconds" --out "$out/$scenario" --resume \
        ${OTHER:+--other-release "$OTHER"}
    done
    ;;
  takeovers) ## Simulates takeovers between regions in virtual time, with 10,000 fixed seeds.
    SEEDS=10000 cargo test --locked -p geo --test it -- --nocapture
    ;;
  majority) ## Destroys the majority of a cluster under load and recovers the rest, with 20 seeds.
    build
    chaos majority --seeds "$(seeds 20)" --nodes 3,5
    ;;
  drill) ## Destroys a cluster between two backups, restores it with another size, and measures RTO and RPO.
    build
    chaos drill --seed "$seed"
    ;;
  figures) ## Recomputes counts, cost, percentiles and downtime after each kind of fault, and compares them with all reports.
    build
    chaos figures --seed "$seed"
    ;;
  scale) ## Grows a cluster from 3 to 12 nodes and back, kills nodes during moves, loses a zone and restores: SEEDS=10.
    build
    for next in $(seq "$seed" $((seed + ${SEEDS:-10} - 1))); do chaos scale --seed "$next"; done
    ;;
  pressure) ## Overload, no files and a full disk, with 1 GiB of memory: SEEDS=10 PROGRAMS=a directory. Needs root.
    [ -n "${PROGRAMS:-}" ] || build
    for next in $(seq "$seed" $((seed + ${SEEDS:-10} - 1))); do
      "${PROGRAMS:-$target/debug}/chaos" pressure --seed "$next" --nodes $((next % 4 < 2 ? 1 : 3)) || failed+=" $next"
    done
    [ -z "${failed:-}" ] || { echo "failed seeds:$failed" && exit 1; }
    ;;
  sizes) ## Takes a PDF of 20 MiB and 500 turns through leader kills, a takeover, a backup, an export and their removal.
    build
    chaos sizes --seed "$seed"
    ;;
  long-history) ## Exports a session of a million events, and compares its import with it.
    build
    chaos events
    ;;
  mutants) ## Checks that the tests catch builds with a deliberate bug.
    deploy/dev/setup.sh
    cargo build --locked --workspace --bin orchestra --features cli/mutants
    mv "$target/debug/orchestra" "$target/debug/orchestra-mutants"
    build
    chaos mutants --seed "$seed"
    chaos/mutants/check.sh
    ;;
  vendors) ## Runs a map of 100 items against vendors that refuse, hang and break off.
    build
    chaos vendor --seed "$seed"
    ;;
  *) list_names "${1:-}" ;;
esac
