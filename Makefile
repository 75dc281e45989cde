# `make` lists the targets. Only `fix`, `manifests` and `reference` edit files.
SHELL := /bin/bash
.DEFAULT_GOAL := help
SEED ?= 1
KILLS ?= 200
SECONDS ?= 120
EXAMPLES ?= 50
ONLY ?=
SCENARIO ?= mixed
OTHER ?=
OTHER_RELEASE = $(if $(OTHER),--other-release $(OTHER))
export CCACHE_DIR ?= $(HOME)/.cache/orchestra/ccache
TARGET := $(or $(CARGO_TARGET_DIR),target)
# Always the whole workspace: another set of packages enables other features, and recompiles most of it.
# Tests enable further features too, so CI builds the programs together with them, once.
BUILD = cargo build --locked --workspace --bins $(if $(CI),--tests)
# The RocksDB library of a dev build is used again, if there is one.
OPTIMIZED = env $$(deploy/dev/rocksdb.sh "$(TARGET)") cargo build --locked --release --workspace
RELEASE = $(OPTIMIZED) --bins

help: ## Lists the targets.
	@grep -hE '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 16

setup: ## Installs missing build dependencies from Debian: g++, libclang and ccache.
	@deploy/dev/setup.sh

build: setup ## Builds the binary.
	$(BUILD)

release: setup ## Builds the binary to ship, optimized with profiles of a training load: dist/orchestra in the target directory.
	deploy/release.sh

dist: setup ## Builds the tarball, .deb, wheels, npm package, image and chart, in packages/ of the target directory: PROGRAM=a finished one. Needs root.
	@deploy/dev/setup.sh dist
	deploy/dist/build.sh

dist-test: setup $(if $(ONLY),,dist) ## Installs each package outside the checkout, and runs a session with it: ONLY=steps SKIP=steps. Needs root.
	@deploy/dev/setup.sh dist-test
	ONLY="$(ONLY)" deploy/dist/test/run.sh

demo: setup ## Runs a session on a small project, and kills the node with kill -9 in the middle.
	$(subst --bins,--bin orchestra,$(BUILD))
	BINARY_UNDER_TEST=$(TARGET)/debug/orchestra docs/examples/demo.sh

cluster: build ## Starts three nodes on this machine and prints what to try, such as killing one of them.
	$(TARGET)/debug/orchestra dev --nodes 3

regions: build ## Starts three regions that replicate over QUIC on this machine, and prints what to try.
	$(TARGET)/debug/orchestra dev --regions 3

test: setup ## Runs every test.
	@deploy/dev/setup.sh testing
	@deploy/dev/previous.sh || { [ -z "$$CI" ] && echo "NOT RUN: upgrade tests between two releases"; }
	@deploy/dev/redis.sh || { [ -z "$$CI" ] && echo "NOT RUN: tests of vectors in Redis"; }
	@{ deploy/dev/python.sh mcp-1 mcp==1.30.0 && deploy/dev/python.sh mcp-2 mcp==2.4.1; } >/dev/null || \
	  { [ -z "$$CI" ] && echo "NOT RUN: tests with the MCP SDK"; }
	$(BUILD)
	cargo test --locked --workspace

reference: setup ## Generates docs/reference/, openapi.json, rules.yml and the SDKs' types from the code. `make test` fails while they are out of date.
	UPDATE_EXPECT=1 cargo test --locked --workspace --tests the_reference_
	python3 crates/sdk/python/generate.py
	cd crates/sdk/typescript && npm ci --silent --ignore-scripts && node generate.js

docs-test: setup ## Runs the commands of README.md and of every page in docs/, each in an empty directory: ONLY=part-of-a-path.
	@deploy/dev/previous.sh
	$(BUILD)
	PATH="$(abspath $(TARGET))/debug:$(abspath $(TARGET))/previous:$$PATH" deploy/dev/docs-test.sh "$(ONLY)"

ui: ## Bundles the dashboard into crates/dashboard/ui/dist. `make ui-test` fails while that is out of date.
	@deploy/dev/setup.sh lint
	npm ci --silent --ignore-scripts --prefix crates/dashboard/ui
	npm run --silent --prefix crates/dashboard/ui build

ui-test: setup ## Tests the dashboard in headless Chromium; SCREENSHOTS=DIR gets a picture of every page.
	@deploy/dev/setup.sh browser
	npm ci --silent --ignore-scripts --prefix crates/dashboard/ui
	npm run --silent --prefix crates/dashboard/ui check
	$(BUILD)
	npm ci --silent --prefix crates/dashboard/ui-test
	npm ci --silent --prefix crates/sdk/typescript
	BINARY="$(abspath $(TARGET))/debug/orchestra" node crates/dashboard/ui-test/test.js
	BINARY="$(abspath $(TARGET))/debug/orchestra" node crates/dashboard/ui-test/breach.js
	BINARY="$(abspath $(TARGET))/debug/orchestra" node crates/dashboard/ui-test/regions.js
	BINARY="$(abspath $(TARGET))/debug/orchestra" node crates/dashboard/ui-test/sign-in.js
	BINARY="$(abspath $(TARGET))/debug/orchestra" node crates/dashboard/ui-test/cors.js

oidc-test: setup ## Tests JWTs against a real OpenID Connect issuer, which rotates its keys under load.
	@deploy/dev/setup.sh testing
	$(BUILD)
	npm ci --silent --prefix crates/auth/oidc-test
	BINARY="$(abspath $(TARGET))/debug/orchestra" node crates/auth/oidc-test/test.js

api-test: setup ## Sends valid and invalid requests generated from /openapi.json, with schemathesis: EXAMPLES=n SEED=n.
	@deploy/dev/setup.sh testing
	$(BUILD)
	BINARY="$(abspath $(TARGET))/debug/orchestra" TOOLS="$(abspath $(TARGET))/schemathesis" EXAMPLES=$(EXAMPLES) SEED=$(SEED) crates/gateway/api-test/run.sh

sdk-test: setup ## Tests the SDKs for Python and TypeScript against real nodes, and runs the commands of their READMEs.
	@deploy/dev/setup.sh testing
	$(BUILD)
	BINARY="$(abspath $(TARGET))/debug/orchestra" TOOLS="$(abspath $(TARGET))/python" crates/sdk/python/test.sh
	BINARY="$(abspath $(TARGET))/debug/orchestra" TOOLS="$(abspath $(TARGET))/typescript" crates/sdk/typescript/test.sh

adapter-test: setup ## Tests the Python SDK's adapters with the real frameworks and their conformance suites: ONLY=part-of-a-name.
	$(BUILD)
	crates/sdk/python/adapter-tests/run.sh $(TARGET)/debug/orchestra -k "$(ONLY)"

client-test: setup ## Runs the official OpenAI and MCP clients against three nodes, and the MCP conformance suite: ONLY=part-of-a-name. Needs micromamba.
	$(BUILD)
	BINARY="$(abspath $(TARGET))/debug/orchestra" crates/gateway/client-test/run.sh -k "*$(ONLY)*"

deploy-test: build ## Checks the Compose files, and all that `deploy generate` writes, with Compose, Helm and systemd. Needs micromamba.
	BINARY="$(abspath $(TARGET))/debug/orchestra" deploy/dev/deploy-test.sh

compat-test: setup ## Checks that nothing of the previous release is gone, and runs its SDKs, command line and manual against this node.
	@deploy/dev/setup.sh testing
	@deploy/dev/previous.sh
	$(BUILD)
	BINARY="$(abspath $(TARGET))/debug/orchestra" crates/cli/compat-test/run.sh

chart-test: build ## Lints and renders the Helm chart, and checks it against the schemas of Kubernetes. Needs micromamba.
	BINARY="$(abspath $(TARGET))/debug/orchestra" deploy/kube-test/chart.sh

manifests: ## Generates deploy/kubernetes/orchestra.yaml from the chart. `make chart-test` fails while it is out of date.
	deploy/kube-test/chart.sh --update

kube-test: build ## Builds the image, and runs the chart in a Kubernetes of its own: ONLY=part-of-a-name. Needs root and micromamba.
	previous=$$(deploy/dev/previous.sh) && \
	  BINARY="$(abspath $(TARGET))/debug/orchestra" PREVIOUS="$$previous" ONLY="$(ONLY)" deploy/kube-test/run.sh

model-test: build ## Installs Ollama and two small models (3 GB), and runs sessions on them: ONLY=part-of-a-name. Needs micromamba.
	models=$$(deploy/dev/models.sh "$(abspath $(TARGET))") && \
	  BINARY="$(abspath $(TARGET))/debug/orchestra" MODELS="$$models" PYTHONPATH=crates/testkit/python \
	  python3 -B crates/cli/model-test/test_models.py --verbose -k "*$(ONLY)*"

balancer-test: build ## Restarts three nodes in turn behind Debian's nginx and HAProxy, and applies the firewall samples: ONLY=part-of-a-name.
	BINARY="$(abspath $(TARGET))/debug/orchestra" deploy/balancer-test/run.sh -k "*$(ONLY)*"

s3-test: build ## Installs SeaweedFS (200 MB), and runs backup, restore and archive on its S3 server. Needs micromamba.
	weed=$$(deploy/dev/seaweedfs.sh "$(abspath $(TARGET))") && \
	  BINARY="$(abspath $(TARGET))/debug/orchestra" WEED="$$weed" PYTHONPATH=crates/testkit/python \
	  python3 -B crates/cli/s3-test/test_s3.py --verbose

secrets-test: build ## Installs Vault and moto (600 MB), and runs nodes whose secrets and master keys are there. Needs micromamba.
	programs=$$(deploy/dev/secret-stores.sh "$(abspath $(TARGET))") && \
	  BINARY="$(abspath $(TARGET))/debug/orchestra" PROGRAMS="$$programs" PYTHONPATH=crates/testkit/python \
	  python3 -B crates/cli/secrets-test/test_secrets.py --verbose

sim: ## Simulates takeovers between regions in virtual time, with 10,000 seeds.
	SEEDS=10000 cargo test --locked -p geo --test it -- --nocapture

fuzz: setup ## Feeds random and damaged input to every decoder, for SECONDS=n each, and random commands to the state machine.
	BOLERO_RANDOM_TEST_TIME_MS=$$(($(SECONDS) * 1000)) cargo test --locked --workspace fuzz
	FUZZ_SECONDS=300 cargo test --locked --workspace --test it random_commands

lint: setup ## Checks formatting, clippy, rustdoc, Python, JavaScript, shell scripts, and that dependencies are allowed and used. Edits nothing.
	cargo fmt --all --check
	deploy/dev/lint.sh
	deploy/dev/dependencies.sh
	cargo clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --keep-going

fix: ## Formats the code.
	cargo fmt --all
	deploy/dev/lint.sh --fix

crash: build ## Kills a node with kill -9 at random moments under load: SEED=n KILLS=n.
	$(TARGET)/debug/chaos crash --seed $(SEED) --kills $(KILLS)

key-rotation: setup ## Kills an encrypted node with kill -9 at 100 moments of each rotation, of its data key and its master key: SEED=n.
	$(BUILD)
	ROTATION_KILLS=100 ROTATION_SEED=$(SEED) cargo test --locked --workspace --test it kill_9_during_either_rotation

cluster-test: build ## Injects faults into clusters of three and five nodes under load: SEED=n.
	$(TARGET)/debug/chaos cluster --seed $(SEED) --nodes 3 --faults 18
	$(TARGET)/debug/chaos cluster --seed $(SEED) --nodes 5 --faults 18

soak: build ## Runs the long tests: 20 seeds of cluster-test, an hour of full load on one node and on three, a new node that receives 1 GiB, a backup of a million sessions: SEED=first.
	for seed in $$(seq $(SEED) $$(($(SEED) + 19))); do $(MAKE) --no-print-directory cluster-test SEED=$$seed || exit 1; done
	$(RELEASE)
	$(TARGET)/release/loadtest soak --nodes 1 --directory $(TARGET)
	$(TARGET)/release/loadtest soak --nodes 3 --directory $(TARGET)
	$(TARGET)/release/loadtest intake --directory $(TARGET)
	$(TARGET)/release/loadtest backup --directory $(TARGET)

chaos-suite: build ## Injects every kind of fault into clusters of 3 and 5 nodes, with 20 seeds: SEED=first SECONDS=n (per run).
	@deploy/dev/setup.sh testing
	@deploy/dev/redis.sh || echo "NOT RUN: faults of vectors in Redis"
	$(TARGET)/debug/chaos suite --seeds $(SEED)..$$(($(SEED) + 19)) --nodes 3,5 --seconds $(SECONDS) --out $(TARGET)/chaos --resume

redis-suite: build ## Injects every fault of Redis, with one server, a Sentinel and a cluster, 5 seeds each: SEED=first.
	@deploy/dev/setup.sh testing
	@deploy/dev/redis.sh
	for scenario in redis redis-sentinel redis-cluster; do \
	  $(TARGET)/debug/chaos suite $$scenario --seeds $(SEED)..$$(($(SEED) + 4)) --nodes 3 --seconds 0 --out $(TARGET)/chaos/$$scenario --resume || exit 1; \
	done

region-suite: build ## Injects every fault between two and three regions, with 20 seeds, after 10 of `chaos world`: SEED=first SECONDS=n (per run) OTHER=program of another release.
	$(TARGET)/debug/chaos world --seeds $(SEED)..$$(($(SEED) + 8)) --nodes 1 --out $(TARGET)/chaos/world
	$(TARGET)/debug/chaos world --seed $$(($(SEED) + 9)) --nodes 3 --out $(TARGET)/chaos/world-3-nodes
	$(TARGET)/debug/chaos suite regions --seeds $(SEED)..$$(($(SEED) + 19)) --nodes 3 --seconds $(SECONDS) --out $(TARGET)/chaos/regions --resume $(OTHER_RELEASE)
	$(TARGET)/debug/chaos suite geo --seeds $(SEED)..$$(($(SEED) + 19)) --nodes 3 --seconds $(SECONDS) --out $(TARGET)/chaos/geo --resume $(OTHER_RELEASE)

majority: build ## Destroys the majority of a cluster under load and recovers the rest, with 20 seeds: SEED=first.
	$(TARGET)/debug/chaos majority --seeds $(SEED)..$$(($(SEED) + 19)) --nodes 3,5

dr-drill: build ## Destroys a cluster between two backups, restores it with another size, measures RTO and RPO: SEED=n.
	$(TARGET)/debug/chaos drill --seed $(SEED)

sizes: build ## Takes a PDF of 20 MiB and 500 turns through leader kills, a takeover, a backup, an export and their removal: SEED=n.
	$(TARGET)/debug/chaos sizes --seed $(SEED)

long-history: build ## Exports a session of a million events, and compares its import with it.
	$(TARGET)/debug/chaos events

mutants: setup ## Checks that builds with a deliberate bug are caught: SEED=first.
	cargo build --locked --workspace --bin orchestra --features cli/mutants
	mv $(TARGET)/debug/orchestra $(TARGET)/debug/orchestra-mutants
	$(BUILD)
	$(TARGET)/debug/chaos mutants --seed $(SEED)
	chaos/mutants/check.sh

vendor-chaos: build ## Runs a map of 100 items against failing vendors: SEED=n.
	$(TARGET)/debug/chaos vendor --seed $(SEED)

jwt-bench: setup ## Measures what a JWT costs a node, at its first use and once it is known, against the target of 5 µs.
	cargo run --locked --release -p auth --example jwt_cost

bench: setup ## Runs the benchmarks of docs/benchmarks.md against their targets, in a release build: ONLY=part-of-a-name.
	$(RELEASE)
	status=0; \
	$(TARGET)/release/loadtest bench --directory $(TARGET) --only "$(ONLY)" || status=1; \
	if [ -z "$(ONLY)" ]; then \
	  $(MAKE) --no-print-directory bench-regions || status=1; \
	fi; \
	exit $$status

bench-regions: setup ## Benchmarks replication and takeovers over emulated links. Needs root.
	$(RELEASE)
	$(TARGET)/release/chaos link --steps 3000 --seconds 30
	$(TARGET)/release/chaos link --backlog 100 --loss 0 --mbit 100 --queue 50
	$(TARGET)/release/chaos link --backlog 100 --loss 0 --mbit 40 --queue 320
	$(TARGET)/release/chaos moves
	$(TARGET)/release/chaos takeover

bench-previous: setup ## Compares the throughput with that of the previous release, in alternation.
	@deploy/dev/previous.sh --release
	$(RELEASE)
	$(TARGET)/release/loadtest versus $$(deploy/dev/previous.sh --release) --directory $(TARGET)

bench-encryption: setup ## Compares the throughput of encrypted clusters with that of plain ones, in alternation. The target is 90 %.
	$(RELEASE)
	$(TARGET)/release/loadtest versus --encryption --directory $(TARGET)

load: setup ## Runs a load test on a new cluster of three nodes, with a verdict: SCENARIO=name-or-file.
	$(RELEASE)
	$(TARGET)/release/loadtest run $(SCENARIO) --nodes 3 --directory $(TARGET) --out $(TARGET)/load

bench-peers: setup ## Benchmarks the same agent on Orchestra and Restate, and updates the comparison in docs/benchmarks.md.
	$(RELEASE)
	server=$$(deploy/dev/peers.sh "$(abspath $(TARGET))") && \
	  loadtest/isolated.sh $(TARGET)/release/loadtest peers --restate "$$server" --directory $(TARGET) --write docs/benchmarks.md

bench-scale: setup ## Measures what a step of that agent costs, by shards and by nodes.
	$(RELEASE)
	loadtest/isolated.sh $(TARGET)/release/loadtest scale --directory $(TARGET)

bench-sdks: $(if $(BINARY_UNDER_TEST),,release) ## Compares the Python and TypeScript SDKs with Restate's: BINARY_UNDER_TEST=a finished program, QUICK=1.
	loadtest/sdks/run.sh "$(or $(BINARY_UNDER_TEST),$(TARGET)/dist/orchestra)" $(if $(QUICK),--quick)

bench-queues: setup ## Benchmarks the same tasks on Orchestra and agentexec: PYTHON=a Python 3.12 or later.
	$(RELEASE)
	python=$$(deploy/dev/agentexec.sh "$(abspath $(TARGET))") && "$$python" $(abspath loadtest/src/agentexec_bench.py)
	$(TARGET)/release/loadtest bench --directory $(TARGET) --runs 3 --only queues

bench-adapters: setup ## Measures what each adapter for an agent framework adds to a call of a model, against the target of 3 ms.
	@deploy/dev/setup.sh testing
	$(RELEASE)
	status=0; \
	crates/sdk/python/adapter-tests/run.sh $(TARGET)/release/orchestra bench || status=1; \
	crates/sdk/typescript/bench.sh $(TARGET)/release/orchestra || status=1; \
	exit $$status

bench-chat: setup ## Compares chat calls through Orchestra and LiteLLM's proxy with those to the vendor itself: QUICK=1 for one short round.
	$(RELEASE)
	loadtest/chat/run.sh $(TARGET)/release/orchestra $(if $(QUICK),--quick)

bench-memory: setup ## Compares agent memory with that of OrKa, which needs an empty Redis with the query engine: REDIS=url.
	@[ -n "$(REDIS)" ] || { echo "error: set REDIS to the URL of an empty Redis with the query engine, such as Redis 8 from redis.io" >&2; exit 1; }
	$(RELEASE)
	python=$$(deploy/dev/orka.sh "$(abspath $(TARGET))") && $(TARGET)/release/loadtest memory --orka "$$python" --redis "$(REDIS)" --directory $(TARGET)

.PHONY: help setup build release dist dist-test demo cluster regions test reference docs-test ui ui-test api-test \
  client-test bench-chat \
  sdk-test deploy-test compat-test chart-test manifests kube-test model-test balancer-test s3-test sim fuzz lint fix \
  crash cluster-test soak chaos-suite redis-suite region-suite majority dr-drill sizes long-history mutants \
  secrets-test vendor-chaos bench bench-regions bench-previous load bench-peers bench-sdks bench-queues bench-memory \
  adapter-test bench-adapters bench-scale \
  key-rotation bench-encryption oidc-test jwt-bench
