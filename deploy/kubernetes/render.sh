#!/usr/bin/env bash
# Prints orchestra.yaml, the plain manifests, from the chart. Further arguments go to `helm template`.
set -euo pipefail
here=$(dirname "$0")
echo "# Generated from deploy/helm/orchestra by \`make generate\`. Change the chart, or values.yaml beside this file."
helm template orchestra "$here/../helm/orchestra" --namespace orchestra --no-hooks --values "$here/values.yaml" "$@"
