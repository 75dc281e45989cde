#!/usr/bin/env bash
# Prints the level of x86-64 that the program in the argument says it needs: baseline, v2, v3 or v4.
# deploy/release.sh has the linker record it.
set -euo pipefail
level=$(readelf --notes "$1" | sed -n 's/.*x86 ISA needed:.*x86-64-\(v[234]\).*/\1/p')
echo "${level:-baseline}"
