#!/usr/bin/env bash
# Builds the last stage of deploy/docker/Dockerfile around a finished program, as a file for `docker load`,
# `podman load` or `ctr images import`: `image.sh PROGRAM NAME:TAG OUT.tar`. Needs root, but no daemon.
# BASE: an image to pull as the base, such as debian:trixie-slim with its registry, instead of one from debootstrap.
# NOTICES: the absolute path of a file with the licences of the program's libraries.
set -euo pipefail
[ $# -eq 3 ] || { echo "usage: $0 PROGRAM NAME:TAG OUT.tar" >&2; exit 2; }
program=$(realpath -e "$1") name=$2 out=$(realpath -m "$3")
cd "$(dirname "$0")/../.."
[ "$(id -u)" -eq 0 ] || { echo "error: building the image needs root" >&2; exit 1; }
# With mounts of its own, a build that is killed leaves none behind.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=yes exec unshare --mount deploy/dist/image.sh "$program" "$name" "$out"
storage=$(realpath -m "${CARGO_TARGET_DIR:-target}")/images
source deploy/dist/containers.sh
mkdir -p "$storage" "$(dirname "$out")"
exec 9>"$storage.lock"
flock 9

base=${BASE:-} pull=always
if [ -z "$base" ]; then
  debian=$(deploy/dist/debian.sh)
  base=localhost/debian:$(stat --format %Y "$debian") pull=never
  # Starting anew also removes the layers of earlier programs.
  if ! buildah inspect --type image "$base" >/dev/null 2>&1; then
    buildah rmi --all --force >/dev/null
    container=$(buildah from "${policy[@]}" scratch)
    buildah add --quiet "$container" "$debian" /
    buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
    buildah commit "${policy[@]}" --quiet --rm --format docker "$container" "$base" >/dev/null
  fi
fi

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
cp --parents LICENSE deploy/docker/healthcheck.sh "$context"
[ -z "${NOTICES:-}" ] || cp "$NOTICES" "$context/LICENSE-THIRD-PARTY"
install -m 755 "$program" "$context/orchestra"
version=$("$program" --version)
# Only Docker's format has HEALTHCHECK.
buildah build "${policy[@]}" "${limits[@]}" --format docker --layers --isolation chroot --network host --pull="$pull" \
  --build-arg "BASE=$base" --build-arg PROGRAM=finished --label "org.opencontainers.image.version=${version#* }" \
  --iidfile "$storage.id" --file deploy/docker/Dockerfile "$context" >"$storage.log" 2>&1 \
  || { cat "$storage.log" >&2; exit 1; }
image=$(cat "$storage.id")
rm -f "$out"
buildah push "${policy[@]}" --quiet "$image" "docker-archive:$out:$name"
