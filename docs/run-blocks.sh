#!/usr/bin/env bash
# Runs the commands on a page as a reader would, in an empty directory, and stops at the first failure. The `sh`
# blocks run in order, as one script. A `toml`, `yaml`, `python` or `js` block that begins with the name of a file is
# written to that file, and `orchestra.toml` is also checked. Needs `orchestra` in PATH. With `--print` after the page,
# only prints the script.
set -euo pipefail
page=$(realpath "$1")
docs=$(dirname "$(realpath "$0")")
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
ln -s "$docs" docs
# However the blocks end, stop their background jobs, and wait until they no longer write to the directory.
echo "trap 'kill \$(jobs -p) 2> /dev/null || true; wait' EXIT" > blocks.sh
# A check such as `test` or `grep -q` prints nothing when it fails.
echo "trap 'echo \"error: this command failed: \$BASH_COMMAND\" >&2' ERR" >> blocks.sh
awk '
  /^```/ && inside {
    if (file) print "END"
    if (file == "orchestra.toml") print "orchestra config check orchestra.toml"
    inside = 0; file = ""; next
  }
  /^```/ { inside = 1; kind = substr($0, 4); next }
  kind == "sh" && inside { print; next }
  inside == 1 && kind ~ /^(toml|yaml|python|js)$/ && $1 ~ /^(#|\/\/)$/ && $2 ~ /^[a-z_-]+\.(toml|yaml|py|mjs)[:,]?$/ {
    file = $2; sub(/[:,]$/, "", file)
    print "cat > " file " <<\"END\""
  }
  inside { inside = 2 }
  file { print }
' "$page" >> blocks.sh
[ "$(wc -l < blocks.sh)" -gt 2 ] || { echo "error: $page has no \`\`\`sh blocks" >&2; exit 1; }
[ "${2:-}" != --print ] || { cat blocks.sh; exit; }
timeout 300 bash -euo pipefail blocks.sh
echo "$(basename "$page"): all blocks passed"
