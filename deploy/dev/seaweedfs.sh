#!/usr/bin/env bash
# Installs SeaweedFS, an S3 server, below the given directory for `make suite NAME=s3`, and prints the path of its program.
set -euo pipefail
version=4.18
into="$1/seaweedfs-$version"
if [ ! -x "$into/bin/weed" ]; then
  command -v micromamba >/dev/null || { echo "error: install micromamba, then run this again" >&2; exit 1; }
  echo "installing SeaweedFS $version from conda-forge (about 200 MB, once)" >&2
  micromamba create --yes --quiet --prefix "$into" --channel conda-forge "seaweedfs=$version" >&2
fi
echo "$into/bin/weed"
