#!/usr/bin/env bash
# `make suite NAME=…`: the tests that use programs other than ours. `.ci/parts` says which of them CI runs.
set -euo pipefail
# shellcheck source=deploy/dev/menu.sh
. "$(dirname "$0")/menu.sh"
export BINARY=$target/debug/orchestra ONLY=${ONLY:-}
unittest() { PYTHONPATH=crates/testkit/python python3 -B "$1" --verbose -k "*$ONLY*"; }

case ${1:-} in
  docs) ## Runs the commands of README.md and of every page in docs/, each in an empty directory: ONLY=part-of-a-path.
    deploy/dev/previous.sh
    build
    PATH=$target/debug:$target/previous:$PATH deploy/dev/docs-test.sh "$ONLY"
    ;;
  ui) ## Tests the dashboard and the example of a chat in headless Chromium; SCREENSHOTS=DIR gets pictures of the former.
    deploy/dev/setup.sh browser
    npm ci --silent --ignore-scripts --prefix crates/dashboard/ui
    npm run --silent --prefix crates/dashboard/ui check
    build
    npm ci --silent --prefix crates/dashboard/ui-test
    npm ci --silent --prefix crates/sdk/typescript
    for test in test breach sign-in cors; do node "crates/dashboard/ui-test/$test.js"; done
    node --test --test-concurrency=2 crates/dashboard/ui-test/*.test.js
    mapfile -t packages < <(grep -v '^#' crates/sdk/python/adapter-tests/requirements.txt)
    python=$(deploy/dev/python.sh adapters "${packages[@]}")/python
    export PYTHONPATH=$PWD/crates/sdk/python/src:$PWD/crates/testkit/python
    PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 "$python" -B -m pytest -q -p no:cacheprovider docs/examples/support-chat
    PYTHON=$python node crates/dashboard/ui-test/chat.js
    ;;
  oidc) ## Tests JWTs against a real OpenID Connect issuer, which rotates its keys under load.
    deploy/dev/setup.sh testing
    build
    npm ci --silent --prefix crates/auth/oidc-test
    node crates/auth/oidc-test/test.js
    ;;
  api) ## Sends valid and invalid requests generated from /openapi.json, with schemathesis: EXAMPLES=n SEED=n.
    deploy/dev/setup.sh testing
    build
    TOOLS=$target/schemathesis EXAMPLES=${EXAMPLES:-50} SEED=${SEED:-1} crates/gateway/api-test/run.sh
    ;;
  sdk) ## Tests the SDKs for Python and TypeScript against real nodes, and runs the commands of their READMEs.
    deploy/dev/setup.sh testing
    build
    TOOLS=$target/python crates/sdk/python/test.sh
    TOOLS=$target/typescript crates/sdk/typescript/test.sh
    ;;
  adapters) ## Tests the Python SDK's adapters with the real frameworks and their conformance suites: ONLY=part-of-a-name.
    build
    crates/sdk/python/adapter-tests/run.sh "$BINARY" -k "$ONLY"
    ;;
  clients) ## Runs OpenAI, MCP and A2A clients, agent frameworks and MCP's conformance suite on nodes. Needs micromamba.
    build
    crates/gateway/client-test/run.sh -k "*$ONLY*"
    ;;
  clouds) ## Compares requests to mocks of Bedrock, Vertex and Azure with those of the makers' SDKs: ONLY=part-of-a-name.
    build
    programs=$(deploy/dev/python.sh clouds openai==3.80.0 anthropic==2.25.0 google-genai==3.13.0 google-auth==2.63.9 \
      boto3==1.45.16 botocore==1.45.16 azure-identity==1.27.1 cryptography==51.0.1)
    PATH=$programs:$PATH unittest crates/cli/cloud-test/test_clouds.py
    ;;
  deploy) ## Checks the Compose files, and all that `deploy generate` writes, with Compose, Helm and systemd. Needs micromamba.
    build
    deploy/dev/deploy-test.sh
    ;;
  chart) ## Lints and renders the Helm chart, and checks it against the schemas of Kubernetes. Needs micromamba.
    build
    deploy/kube-test/chart.sh
    ;;
  compat) ## Checks that nothing of the previous release is gone, and runs its SDKs, command line and manual against this node.
    deploy/dev/setup.sh testing
    deploy/dev/previous.sh
    build
    crates/cli/compat-test/run.sh
    ;;
  kube) ## Builds the image, and runs the chart in a Kubernetes of its own: ONLY=part-of-a-name. Needs root and micromamba.
    previous=$(deploy/dev/previous.sh)
    build
    PREVIOUS=$previous deploy/kube-test/run.sh
    ;;
  models) ## Installs Ollama and two small models (3 GB), and runs sessions on them: ONLY=part-of-a-name. Needs micromamba.
    build
    models=$(deploy/dev/models.sh "$target")
    MODELS=$models unittest crates/cli/model-test/test_models.py
    ;;
  balancers) ## Restarts three nodes in turn behind Debian's nginx and HAProxy, and applies the firewall samples.
    build
    deploy/balancer-test/run.sh -k "*$ONLY*"
    ;;
  s3) ## Installs SeaweedFS (200 MB), and runs backup, restore and archive on its S3 server. Needs micromamba.
    build
    weed=$(deploy/dev/seaweedfs.sh "$target")
    WEED=$weed unittest crates/cli/s3-test/test_s3.py
    ;;
  secrets) ## Installs Vault and moto (600 MB), and runs nodes whose secrets and master keys are there. Needs micromamba.
    build
    programs=$(deploy/dev/secret-stores.sh "$target")
    PROGRAMS=$programs unittest crates/cli/secrets-test/test_secrets.py
    ;;
  *) list_names "${1:-}" ;;
esac
