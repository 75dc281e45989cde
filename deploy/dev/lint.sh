#!/usr/bin/env bash
# Checks shell scripts with shellcheck, JavaScript, TypeScript and CSS with Biome, Python with ruff, and Python other
# than tests with mypy. Edits nothing; with `--fix`, only formats. Every file is checked, wherever it is, unless it is
# older than these checks.
set -euo pipefail
cd "$(dirname "$0")/../.."
# The files of this commit, release 0.3.0, are exempt, also under a later name. It does not move with later releases.
exempt=49807960ee2bc9e9939eb10df46412b5075f7a98
if ! git cat-file -e "$exempt^{commit}" 2>/dev/null; then
  echo "error: commit $exempt, which says what is exempt, is not in this clone: fetch the full history" >&2
  exit 1
fi
deploy/dev/setup.sh lint
tools=$(deploy/dev/python.sh lint mypy==2.5.0 ruff==0.17.8)
npm_tools=$(deploy/dev/npm.sh biome @biomejs/biome@2.6.12)

# Git sees an uncommitted move only if the index has the new path. A scratch index leaves the real one as it is.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
scratch_git() { GIT_INDEX_FILE=$scratch/index git "$@"; }
scratch_git read-tree HEAD
scratch_git add --intent-to-add .
# Renames are followed commit by commit, so that later edits do not make a moved file look new.
renames=(-z --name-status --find-renames --diff-filter=R)
git log --reverse --topo-order --format= "${renames[@]}" "$exempt..HEAD" >"$scratch/renames"
scratch_git diff "${renames[@]}" HEAD >>"$scratch/renames"
declare -A is_exempt
while IFS= read -r -d '' file; do
  is_exempt[$file]=yes
done < <(git ls-tree -z -r --name-only "$exempt")
while read -r -d '' _ && IFS= read -r -d '' old && IFS= read -r -d '' new; do
  is_exempt[$new]=${is_exempt[$old]:-}
  is_exempt[$old]=
done <"$scratch/renames"

scripts=() javascript=() modules=()
declare -A sources
while IFS= read -r -d '' file; do
  # The dashboard's bundle is generated, and `make suite NAME=ui` compares it with its source.
  [[ -f $file && -z ${is_exempt[$file]:-} && $file != crates/dashboard/ui/dist/* ]] || continue
  interpreter=$(head -c 100 "$file" | tr -d '\0' | sed -n '1s/^#!//p')
  if [[ $file == *.sh || $interpreter =~ [/\ ](ba)?sh($|\ ) ]]; then
    scripts+=("$file")
  elif [[ $file =~ \.([cm]?[jt]sx?|css)$ ]]; then
    javascript+=("$PWD/$file")
  # The Python SDK has settings of its own, and `make suite NAME=sdk` checks all of it.
  elif [[ ($file == *.py || $interpreter == *python*) && $file != crates/sdk/python/* ]]; then
    modules+=("$file")
    [[ /$file == */tests/* || /$file == */test_*.py ]] || sources[$(dirname "$file")]+=$file$'\n'
  fi
done < <(git ls-files -z --cached --others --exclude-standard)

# From the root of the repository, Biome would refuse the configuration of the TypeScript SDK as a second root.
biome() { (cd deploy/dev && "$npm_tools/biome" "$@" "${javascript[@]}"); }
ruff() { "$tools/ruff" "$@" --quiet --no-cache --config deploy/dev/ruff.toml "${modules[@]}"; }
if [ "${1:-}" = --fix ]; then
  ruff check --select I --fix
  ruff format
  biome check --write --linter-enabled=false
  exit
fi
status=0
shellcheck --external-sources "${scripts[@]}" || status=1
biome check --error-on-warnings || status=1
ruff check || status=1
ruff format --check || status=1
# One directory at a time, because modules in different ones may have the same name.
for directory in "${!sources[@]}"; do
  mapfile -t files < <(printf '%s' "${sources[$directory]}")
  MYPYPATH=crates/testkit/python:crates/sdk/python/src "$tools/mypy" --strict --ignore-missing-imports \
    --follow-imports=silent --scripts-are-modules --no-error-summary --cache-dir="$tools/../cache" "${files[@]}" || status=1
done
exit "$status"
