#!/usr/bin/env bash
# Installs Vault and moto below the given directory for `make suite NAME=secrets`, and prints the directory that has both.
set -euo pipefail
vault=2.0.1
moto=5.2.7
into="$1/vault-$vault-moto-$moto"
if [ ! -x "$into/vault/bin/vault" ]; then
  command -v micromamba >/dev/null || { echo "error: install micromamba, then run this again" >&2; exit 1; }
  echo "installing Vault $vault from conda-forge (about 400 MB, once)" >&2
  micromamba create --yes --quiet --prefix "$into/vault" --channel conda-forge "vault=$vault" >&2
fi
if [ ! -e "$into/moto/installed" ]; then
  echo "installing moto $moto from PyPI (about 200 MB, once)" >&2
  python3 -m venv "$into/moto"
  "$into/moto/bin/pip" install --quiet "moto[server]==$moto" >&2
  touch "$into/moto/installed"
fi
echo "$into"
