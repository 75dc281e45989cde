#!/usr/bin/env bash
# Runs the commands of every page of the manual that has `sh` blocks, or of those whose path contains the argument.
# Prints how long each page took, and the output of those that fail. Needs `orchestra` in PATH.
# With `--source DIRECTORY` first, runs the manual of that release instead, except the pages that this one repeats.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD source=$PWD
if [ "${1:-}" = --source ]; then
  source=$(realpath -e "${2:?the source of a release}")
  shift 2
fi
pages_with_blocks() { grep -rlx --include='*.md' '```sh' README.md docs; }
# A hash of the script of a page, and of the files in docs/ that the script names.
fingerprint() {
  local script
  script=$("$root/docs/run-blocks.sh" "$1" --print)
  {
    echo "$script"
    grep -oE '\bdocs/[[:alnum:]_./-]+' <<<"$script" | while read -r path; do
      find "$path" -type f ! -name '*.md' -exec sha256sum {} + | sort
    done || true
  } | sha256sum
}
known=
[ "$source" = "$root" ] || known=$(for page in $(pages_with_blocks); do fingerprint "$page"; done)
mapfile -t pages < <(cd "$source" && pages_with_blocks | grep -F -- "${1:-}" | sort)
[ ${#pages[@]} -gt 0 ] || { echo "error: no page with sh blocks has \"${1:-}\" in its path" >&2; exit 1; }
deploy/dev/setup.sh testing
python=$(deploy/dev/python.sh docs grpcio==1.86.1 protobuf==7.37.1)
export PATH=$python:$PATH PYTHONPATH=$PWD/crates/sdk/python/src PYTHONDONTWRITEBYTECODE=1
cd "$source"
run_page() {
  local began=$SECONDS log status=0 verdict=passed
  # Not a pipe, which a process that a page leaves behind would hold open.
  log=$(mktemp)
  # All pages use the default ports, so each has a network of its own.
  if ! "$root/deploy/dev/isolated.sh" docs/run-blocks.sh "$1" </dev/null >"$log" 2>&1; then
    cat "$log"
    status=1 verdict=FAILED
  fi
  rm "$log"
  printf '%s %4d s  %s\n' "$verdict" $((SECONDS - began)) "$1"
  return $status
}
export root
export -f run_page
for page in "${pages[@]}"; do
  [[ -n $known && $known == *"$(fingerprint "$page")"* ]] || echo "$page"
done | xargs --no-run-if-empty --max-procs 3 -I '{}' bash -c 'run_page {}'
