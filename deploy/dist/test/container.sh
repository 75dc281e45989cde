#!/usr/bin/env bash
# Loads an image into new storage and runs a node in it, with a read-only root, without and with TLS:
# `container.sh IMAGE.tar NAME:TAG DIRECTORY`. Needs a network of its own, which the containers share.
set -euo pipefail
trap 'echo "error: this command failed: $BASH_COMMAND" >&2' ERR
archive=$1 image=$2 storage=$3
# With mounts of its own, podman leaves no state on the machine.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --mount "$0" "$@"
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
# crun refuses a machine with both versions of cgroups, even if it is to use none.
! mountpoint --quiet /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified
export PODMAN_IGNORE_CGROUPSV1_WARNING=1
cd "$(dirname "$0")/../../.."
source deploy/dist/containers.sh
run() {
  podman run "${limits[@]}" --pull never --cgroups disabled --network host --read-only --cap-drop all \
    --security-opt no-new-privileges --health-interval disable "$@"
}
# Runs a session on a node whose further options for `podman run` are the arguments.
serve() {
  run --detach --name node --env ORCHESTRA_SIMULATED=true "$@" "$image" node --found
  local deadline=$((SECONDS + 60))
  until podman exec node orchestra-healthcheck /health/ready; do
    [[ $SECONDS -lt $deadline && $(podman inspect --format '{{.State.Running}}' node) == true ]] \
      || { podman logs node; return 1; }
    sleep 0.2
  done
  podman healthcheck run node
  [[ $(podman exec node orchestra-healthcheck /no/such/path || true) == *404* ]]
  podman exec node orchestra start "Add a health endpoint" --wait
  podman stop --time 60 node
  [ "$(podman inspect --format '{{.State.ExitCode}}' node)" = 0 ]
  podman rm --volumes node
}

podman load "${policy[@]}" --input "$archive"
[ "$(run --rm --entrypoint sh "$image" -c 'id -u; id -g' | xargs)" = "10001 10001" ]
[[ $(run --rm --entrypoint orchestra-healthcheck "$image" || true) == *"no answer"* ]]
serve

install -d -o 10001 "$storage/etc"
run --rm --volume "$storage/etc:/etc/orchestra" --workdir /etc/orchestra "$image" certs dev --out certs
install -m 644 deploy/node.toml "$storage/etc"
token=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
serve --volume "$storage/etc:/etc/orchestra:ro" --env ORCHESTRA_CONFIG=/etc/orchestra/node.toml \
  --env ORCHESTRA_HTTP=0.0.0.0:7200 --env ORCHESTRA_ADVERTISE=localhost \
  --env "API_TOKEN=$token" --env "ORCHESTRA_TOKEN=$token" \
  --env ORCHESTRA_URL=https://localhost:7200 --env ORCHESTRA_CA=/etc/orchestra/certs/ca.pem
