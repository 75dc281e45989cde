#!/usr/bin/env bash
# Installs each package of `make dist` outside the checkout, and runs the main job with it. Needs root.
# ONLY, SKIP: names of steps, separated by spaces. The steps that install from a git URL take the last commit.
# shellcheck disable=SC2317,SC2329 # the steps are called by their names
set -euo pipefail
cd "$(dirname "$0")/../../.."
root=$PWD
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
packages=$target/packages
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
steps=(checksums tarball processor wheel python npm deb image chart sbom git-python git-pnpm cargo)
session=$root/deploy/dist/test/session.sh
fail() { echo "error: $*" >&2; exit 1; }
[ "$(id -u)" -eq 0 ] || fail "the Debian root and the image need root"
for name in ${ONLY:-} ${SKIP:-}; do
  [[ " ${steps[*]} " == *" $name "* ]] || fail "there is no step $name; the steps are: ${steps[*]}"
done
[[ ${ONLY:-} == cargo || -f $packages/SHA256SUMS ]] || fail "there are no packages in $packages: run \`make dist\`"
unset PYTHONPATH "${!ORCHESTRA_@}"

# Runs a command on a network of its own, so that the default ports are free. Its processes and mounts end with it.
isolated() {
  timeout 600 unshare --net --pid --mount-proc --fork --kill-child sh -c 'ip link set lo up && "$@"' sh "$@"
}
# Prints a figure, although the output of a step that passes is hidden.
report() { echo "       $*" >&3; }
unpack() {
  tar --extract --file "$packages"/orchestra-*-linux-*.tar.gz
  PATH=$PWD/orchestra-$version:$PATH
}
new_environment() {
  python3 -m venv environment
  PATH=$PWD/environment/bin:$PATH
}
# The README of an SDK starts a node, a worker and a client. Node.js finds packages in the directories above a program.
run_readme() {
  # The page has a test that uses the package's fixtures.
  [ "$1" != python ] || pip install pytest==9.2.0
  isolated "$root/docs/run-blocks.sh" "$root/crates/sdk/$1/README.md"
}
commit() { git -C "$root" rev-parse HEAD; }

step_checksums() {
  cd "$packages"
  sha256sum --check --strict SHA256SUMS
  diff <(cut -c 67- SHA256SUMS | sort) <(find . -type f ! -name SHA256SUMS -printf '%P\n' | sort)
}

step_tarball() {
  unpack
  orchestra config check "orchestra-$version/node.toml"
  isolated "$session"
}

# QEMU stops a program at an instruction that the emulated processor lacks. The Opteron was the first x86-64.
step_processor() {
  [ "$(uname -m)" = x86_64 ] || { report "not run: this is not an x86-64"; return; }
  unpack
  local program level
  program=$(command -v orchestra)
  level=$("$root/deploy/dist/level.sh" "$program")
  local -A models=([baseline]='Opteron_G1,-pni' [v2]=Nehalem [v3]=Haswell)
  [ -n "${models[$level]:-}" ] || { report "not run: QEMU cannot emulate x86-64-$level"; return; }
  isolated "$session" qemu-x86_64 -cpu "${models[$level]}" "$program"
  report "the node runs on x86-64 $level (${models[$level]%,*})"
}

step_wheel() {
  local wheel began tools tag
  wheel=$(echo "$packages"/orchestra_durable-*.whl)
  new_environment
  began=$SECONDS
  pip install --no-cache-dir "$wheel"
  [ "$(command -v orchestra)" = "$PWD/environment/bin/orchestra" ]
  isolated "$session"
  report "$((SECONDS - began)) s from \`pip install\` to a completed session (target: 60 s)"
  run_readme python
  tools=$("$root/deploy/dev/python.sh" dist-test "${checkers[@]}")
  tag=${wheel##*-}
  "$tools/auditwheel" show "$wheel" | tr '\n' ' ' | tee /dev/stderr | grep "platform tag: *\"${tag%.whl}\""
  pip uninstall --yes orchestra-durable
  [ ! -e environment/bin/orchestra ]
}

step_python() {
  unpack
  new_environment
  for file in "$packages"/orchestra_durable_sdk-*.{whl,tar.gz}; do
    pip install "$file"
    run_readme python
    pip uninstall --yes orchestra-durable-sdk
  done
}

step_npm() {
  unpack
  echo '{}' >package.json
  npm install --no-audit --no-fund "$packages/orchestra-sdk-$version.tgz"
  run_readme typescript
}

step_deb() {
  mkdir debian
  tar --extract --numeric-owner --file "$("$root/deploy/dist/debian.sh")" --directory debian
  cp /etc/hosts /etc/resolv.conf debian/etc
  cp "$packages"/orchestra_*.deb debian/tmp/orchestra.deb
  cp "$root/deploy/dist/test/service.sh" debian/tmp
  # shellcheck disable=SC2016 # for the inner shell
  local inside=(sh -c 'mount -t proc proc debian/proc && exec chroot debian "$@"' sh
    env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive ${http_proxy:+"http_proxy=$http_proxy"})
  unshare --mount "${inside[@]}" sh -c 'apt-get update && apt-get install -y --no-install-recommends /tmp/orchestra.deb'
  for unit in debian/usr/lib/systemd/system/orchestra*.service; do
    systemd-analyze verify --root debian --recursive-errors=no --man=no "$(basename "$unit")" 2>&1 | tee complaints
    [ ! -s complaints ]
    systemd-analyze security --offline=yes --threshold=16 --no-pager "$unit"
  done
  isolated "${inside[@]}" /tmp/service.sh
}

step_image() {
  isolated "$root/deploy/dist/test/container.sh" "$packages"/orchestra-*-image-*.tar "orchestra:$version" "$PWD"
}

# `make suite NAME=kube` installs the chart in a real Kubernetes.
step_chart() {
  local tools
  tools=$("$root/deploy/dist/tools.sh")
  "$tools/helm" lint --strict "$packages/orchestra-$version.tgz"
  "$tools/helm" template test "$packages/orchestra-$version.tgz" >manifests.yaml
  grep -E "image: \"?orchestra:$version\"?$" manifests.yaml
}

step_sbom() {
  local tools
  tools=$("$root/deploy/dev/python.sh" dist-test "${checkers[@]}")
  unpack
  "$tools/python" -B "$root/deploy/dist/test/test_sbom.py" "$packages"/*.cdx.json "$(command -v orchestra)"
}

step_git-python() {
  unpack
  new_environment
  pip install "git+file://$root@$(commit)#subdirectory=crates/sdk/python"
  run_readme python
}

step_git-pnpm() {
  local tools sdk
  tools=$("$root/deploy/dev/npm.sh" pnpm pnpm@10.34.11)
  unpack
  echo '{}' >package.json
  sdk="git+file://$root#$(commit)&path:/crates/sdk/typescript"
  "$tools/pnpm" add --store-dir store --allow-build="orchestra-sdk@$sdk" "$sdk"
  run_readme typescript
}

# Compiles the program, with only the features that its own package enables. PROFILE=dev takes less time.
step_cargo() {
  local profile=${PROFILE:-release}
  # `cargo install --git` ignores .cargo/config.toml. These settings only reuse the RocksDB of the target directory.
  export CXX=$root/deploy/dev/cxx.sh EXTRA_CFLAGS=-g0
  if [ "$profile" = release ]; then
    for setting in $("$root/deploy/dev/rocksdb.sh" "$target"); do export "${setting?}"; done
  fi
  cargo install --locked --git "file://$root" --rev "$(commit)" cli --root . --target-dir "$target" --profile "$profile"
  [ "$(ls bin)" = orchestra ]
  PATH=$PWD/bin:$PATH
  isolated "$session"
}

checkers=(auditwheel==6.8.2 'cyclonedx-python-lib[json-validation]==11.14.0')
export CARGO_TARGET_DIR=$target
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
status=0
for name in "${steps[@]}"; do
  [[ " ${ONLY:-$name} " == *" $name "* && " ${SKIP:-} " != *" $name "* ]] || continue
  began=$SECONDS verdict=passed
  mkdir "$work/$name"
  # Within a condition, the shell would ignore `set -e`.
  set +e
  (
    set -eE
    trap 'echo "error: this command failed: $BASH_COMMAND" >&2' ERR
    cd "$work/$name"
    export TMPDIR=$PWD
    "step_$name"
  ) 3>"$work/figures" </dev/null >"$work/log" 2>&1
  code=$?
  set -e
  [ "$code" -eq 0 ] || { cat "$work/log"; status=1 verdict=FAILED; }
  printf '%s %4d s  %s\n' "$verdict" $((SECONDS - began)) "$name"
  cat "$work/figures"
done
exit "$status"
