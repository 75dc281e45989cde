#!/usr/bin/env bash
# Builds images of the programs BINARY and PREVIOUS, and tests the chart with them in a Kubernetes of its own. Needs
# root. ONLY: a part of the names of the tests to run. Logs stay in kube-test/logs in the target directory.
set -euo pipefail
current=$(realpath -e "${BINARY:?the program to test}")
previous=$(realpath -e "${PREVIOUS:?the program of the previous release}")
cd "$(dirname "$0")/../.."
[ "$(id -u)" -eq 0 ] || { echo "error: running Kubernetes needs root" >&2; exit 1; }
images=$(realpath -m "${CARGO_TARGET_DIR:-target}")/kube-test-images
mkdir -p "$images"
exec 8>"$images.lock"
flock 8
trap 'rm -rf "$images"' EXIT
deploy/dist/image.sh "$current" orchestra:current "$images/current.tar"
deploy/dist/image.sh "$previous" orchestra:previous "$images/previous.tar"
BINARY=$current IMAGES=$images deploy/kube-test/cluster.sh \
  python3 -B deploy/kube-test/test_kubernetes.py --verbose --failfast -k "*${ONLY:-}*"
