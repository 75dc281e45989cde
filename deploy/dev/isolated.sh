#!/usr/bin/env bash
# Runs a command in a network of its own, so that its ports are free whatever else runs on this machine.
set -euo pipefail
namespaces=(--net)
[ "$(id -u)" -eq 0 ] || namespaces+=(--map-root-user)
# shellcheck disable=SC2016 # the inner shell expands it
exec unshare "${namespaces[@]}" sh -c 'ip link set lo up && exec "$@"' isolated "$@"
