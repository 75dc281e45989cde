#!/bin/sh
# The main job: starts a node in a new directory, and runs a session to its end. The arguments, if any, are the command
# that runs the node in place of `orchestra`.
set -eu
cd "$(mktemp -d)"
[ $# -gt 0 ] || set -- orchestra
"$@" dev >dev.log 2>&1 &
node=$!
mkdir project
echo 'print("hello")' >project/main.py
# This exits with 0 only if the session has completed.
timeout 120 orchestra start "Add a health endpoint" --workdir project --out out --wait >start.log 2>&1 \
  || { cat dev.log start.log; exit 1; }
orchestra sessions list | grep -q completed
kill "$node"
wait "$node" || { cat dev.log; exit 1; }
