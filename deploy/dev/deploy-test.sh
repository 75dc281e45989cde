#!/usr/bin/env bash
# Checks the Compose files of this repository, and all that `deploy generate` writes, with the programs that will read
# them: Compose, Helm and systemd. Starts nothing. BINARY is the program.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD
tools=$(deploy/dist/tools.sh deploy-test docker-compose=5.5.1 kubernetes-helm=4.2.0)
PATH=$(dirname "$BINARY"):$tools:$PATH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for file in compose.yaml regions.yaml; do
  API_TOKEN=a PARTNER_TOKEN=b WITNESS_TOKEN=c docker-compose --file "deploy/$file" --profile '*' config --quiet
done

cd "$work"
cat >workflow.yaml <<'YAML'
name: images
steps:
  - {id: small, task: {queue: thumbnails, input: input}}
  - {id: large, task: {queue: Print_Shop, input: input}}
YAML
cat >full.toml <<'TOML'
tier = 4
[backup]
to = "/mnt/backups"
[simulated]
replies = "replies.json"
[redis]
url = "redis://:password@cache:6379"
TOML
echo '[]' >replies.json

check_compose() {
  mkdir workers
  for queue in thumbnails Print_Shop; do install -m 755 /dev/null "workers/$queue"; done
  export REDIS_URL=redis://cache
  ./setup.sh
  docker-compose config --quiet
}

check_kubernetes() {
  for values in values*.yaml; do
    helm template orchestra ./chart --values "$values" >/dev/null
  done
}

check_systemd() {
  if ! command -v systemd-analyze >/dev/null; then
    [ -z "${CI:-}" ] || { echo "error: install systemd, for systemd-analyze" >&2; return 1; }
    echo "NOT RUN: the check of units, which needs systemd-analyze"
    return
  fi
  local hosts=(*/) complaints
  cd "${hosts[0]}etc/systemd/system"
  # It looks for the program, which is not installed here.
  sed -i "s|^ExecStart=[^ ]*orchestra |ExecStart=/bin/true |" ./*.service ./*.d/*.conf
  # An unknown setting is only a warning to it.
  complaints=$(systemd-analyze verify --man=no --recursive-errors=no ./*.service 2>&1) || complaints+=" (failed)"
  [ -z "$complaints" ] || { echo "$complaints" >&2; return 1; }
}

check() {
  local name=$1 target
  shift
  for target in compose kubernetes systemd; do
    echo "$name for $target"
    orchestra deploy generate --target "$target" --output "$name-$target" "$@" >log 2>&1 || { cat log; return 1; }
    (
      cd "$name-$target"
      case $target in
        compose) check_compose ;;
        kubernetes) check_kubernetes ;;
        systemd) check_systemd ;;
      esac
    )
  done
}
check default
check single --tier 1 --workflow workflow.yaml
check full --config full.toml --workflow workflow.yaml
check world --config "$root/deploy/world.toml" --workflow workflow.yaml
