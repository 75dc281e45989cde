# shellcheck shell=bash
# Defines `buildah` and `podman` for a script that runs in the root of the repository. They need no daemon and no
# registry, and leave the machine's own images alone: `$storage`, which the script sets, is the directory for theirs.
container_tools=$(deploy/dist/tools.sh)

container_tool() {
  PATH=$PATH:$container_tools CONTAINERS_HELPER_BINARY_DIR=$container_tools/../lib/podman "$container_tools/$1" \
    --root "${storage:?}/root" --runroot "$storage/run" --storage-driver "${STORAGE_DRIVER:-overlay}" \
    --cgroup-manager cgroupfs "${@:2}"
}
buildah() { container_tool buildah "$@"; }
podman() { container_tool podman --tmpdir "$storage/tmp" --events-backend none --runtime "$container_tools/crun" "$@"; }

# Inside another container, hard limits cannot be raised to the defaults of these tools.
# shellcheck disable=SC2034 # for the scripts that read this file
limits=(--ulimit "nofile=$(ulimit -Hn):$(ulimit -Hn)" --ulimit nproc=4096:4096)
# shellcheck disable=SC2034
policy=(--signature-policy "$container_tools/../etc/containers/policy.json")
