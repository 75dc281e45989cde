#!/usr/bin/env bash
# Runs a command in a network namespace with only loopback. Restate, which looks for updates, finds nobody to ask there,
# and the counters of loopback have only the command's traffic.
set -euo pipefail
isolated=(unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' -)
if "${isolated[@]}" true 2>/dev/null; then
  exec "${isolated[@]}" "$@"
fi
echo "warning: cannot make a network namespace with unshare and ip, so the command is not kept to loopback" >&2
exec "$@"
