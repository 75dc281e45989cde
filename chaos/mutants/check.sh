#!/usr/bin/env bash
# Checks that the tests catch deliberate bugs: check.sh [--resume] [--dry-run] [PART-OF-A-NAME...]
#
# Each patch in this directory is one bug, and names the test that has to fail with it. `MUTANT` in a patch stands for
# "this bug is switched on", so that one build of a copy of the source contains them all.
#
# --resume skips the patches that were caught with the same source. --dry-run only checks that the patches apply, and
# lists those that would run.
set -euo pipefail
cd "$(dirname "$0")/../.."
resume=false dry_run=false parts=()
for argument in "$@"; do
  case $argument in
    --resume) resume=true ;;
    --dry-run) dry_run=true ;;
    -*) echo "error: unknown option $argument; expected --resume or --dry-run" >&2; exit 2 ;;
    *) parts+=("$argument") ;;
  esac
done
[ ${#parts[@]} -gt 0 ] || parts=("")
chosen=()
for part in "${parts[@]}"; do
  found=("$PWD"/chaos/mutants/*"$part"*.patch)
  [ -f "${found[0]}" ] || { echo "error: no patch is named like $part" >&2; exit 1; }
  chosen+=("${found[@]}")
done
mapfile -t chosen < <(printf '%s\n' "${chosen[@]}" | sort -u)

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
results=$target/mutant-results
# Documents are left out, so that writing down a result does not invalidate it.
source=$(git ls-files -z -- ':!docs' ':!README.md' ':!chaos/mutants/*.patch' | xargs -0 sha256sum | sha256sum)
# What a result is valid for.
stamp() { { echo "$source"; cat "$1"; } | sha256sum; }

patches=() outdated=0
for patch in "${chosen[@]}"; do
  name=$(basename "$patch" .patch)
  if $resume && [ -f "$results/$name.caught" ] && [ "$(cat "$results/$name.caught")" = "$(stamp "$patch")" ]; then
    echo "$name: caught before"
  elif patch --quiet --strip=1 --force --dry-run <"$patch" >/dev/null; then
    patches+=("$patch")
  else
    echo "error: $name no longer applies to the source" >&2
    outdated=1
  fi
done
[ "$outdated" = 0 ] || exit 1
[ ${#patches[@]} -gt 0 ] || exit 0
if $dry_run; then
  basename --multiple --suffix=.patch "${patches[@]}"
  exit 0
fi

# With the integration tests, Cargo builds the programs too.
compile() { cargo test --quiet --locked --workspace --lib --test it --no-run; }

deploy/dev/setup.sh testing
deploy/dev/redis.sh
compile
copy=$(mktemp -d "$target/mutants.XXXX")
trap 'rm -rf "$copy"' EXIT
# The real build must stay as it is. Starting from a copy of it, only the patched crates and their users are compiled.
git ls-files -z | xargs -0 cp --archive --parents --target-directory="$copy"
mkdir -p "$copy/target/debug"
cp --archive "$target/debug/build" "$copy/target/debug"
ln -s "$target/redis" "$copy/target/redis"
export CXX=${CXX:-$PWD/deploy/dev/cxx.sh} CARGO_TARGET_DIR=$copy/target
cd "$copy"
for patch in "${patches[@]}"; do
  # Also in crates without `std`.
  is_on="matches!({ extern crate std; std::env::var(\"MUTANT\") }, Ok(on) if on == \"$(basename "$patch" .patch)\")"
  sed "s/MUTANT/$is_on/" "$patch" | patch --quiet --strip=1
done
# These take longest to optimize, and the tests do not need them to be fast.
for crate in api chaos cli gateway loadtest regions router server service telemetry; do
  sed -i "/^\[profile.dev.package\]$/a $crate.opt-level = 0" Cargo.toml
done
compile

# Runs a test with a bug switched on, and succeeds if its result is the expected one.
ends() {
  local test=$1 mutant=$2 expected=$3
  # shellcheck disable=SC2086 # The test is several arguments.
  MUTANT=$mutant cargo test --locked --workspace $test >test.log 2>&1 </dev/null || true
  grep -q "^test result: $expected" test.log
}
mkdir -p "$results"
declare -A passes
failed=0
for patch in "${patches[@]}"; do
  name=$(basename "$patch" .patch)
  test=$(sed -n 's/^Test: //p' "$patch")
  began=$SECONDS
  rm -f "$results/$name.caught" "$results/$name.log"
  if [ -z "${passes[$test]:-}" ] && ! ends "$test" none 'ok. [1-9]'; then
    problem="NOT CHECKED: \`$test\` does not exist, or fails without a bug"
  else
    passes[$test]=yes
    if ends "$test" "$name" FAILED; then
      echo "$name: caught $(grep -m1 -o 'at [a-z/_-]*\.rs:[0-9]*' test.log) ($((SECONDS - began)) s)"
      stamp "$patch" >"$results/$name.caught"
      continue
    fi
    problem=MISSED
  fi
  cp test.log "$results/$name.log"
  echo "$name: $problem; see $results/$name.log"
  failed=1
done
exit "$failed"
