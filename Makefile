# `make` lists the targets. Only `fix`, `generate` and `bench NAME=peers` edit files.
SHELL := /bin/bash
.DEFAULT_GOAL := help
SECONDS ?= 120
TESTS ?= all()
export CCACHE_DIR ?= $(HOME)/.cache/orchestra/ccache
TARGET := $(or $(CARGO_TARGET_DIR),target)
# Always the whole workspace: another set of packages enables other features, and recompiles most of it.
# Tests enable further features too, so CI builds the programs together with them, once.
BUILD = cargo build --locked --workspace --bins $(if $(CI),--tests)

.PHONY: help build demo test lint fix generate ci-full suite chaos bench fuzz release dist dist-test

help: ## Lists the targets.
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 12

build: ## Installs what is missing from Debian (g++, libclang, ccache), and builds the programs.
	@deploy/dev/setup.sh
	$(BUILD)

demo: ## Runs a session on a small project, and kills the node with kill -9 in the middle.
	@deploy/dev/setup.sh
	$(subst --bins,--bin orchestra,$(BUILD))
	BINARY_UNDER_TEST=$(TARGET)/debug/orchestra docs/examples/demo.sh

test: ## Installs what the tests need, and runs them: TESTS='test(part_of_a_name)', a filter of nextest.
	@deploy/dev/setup.sh testing
	@deploy/dev/previous.sh || { [ -z "$$CI" ] && echo "NOT RUN: upgrade tests between two releases"; }
	@deploy/dev/redis.sh || { [ -z "$$CI" ] && echo "NOT RUN: tests of vectors in Redis"; }
	@{ deploy/dev/python.sh mcp-1 mcp==1.30.0 && deploy/dev/python.sh mcp-2 mcp==2.4.1; } >/dev/null || \
	  { [ -z "$$CI" ] && echo "NOT RUN: tests with the MCP SDK"; }
	$(BUILD)
	deploy/dev/nextest.sh '$(TESTS)'
	cargo test --locked --workspace --doc --quiet

lint: ## Checks formatting, clippy, rustdoc, Python, JavaScript, shell scripts, and that dependencies are allowed and used.
	@deploy/dev/setup.sh
	cargo fmt --all --check
	deploy/dev/lint.sh
	deploy/dev/dependencies.sh
	cargo clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --keep-going

fix: ## Formats the code.
	cargo fmt --all
	deploy/dev/lint.sh --fix

generate: ## Writes the references, the SDKs' types, the dashboard's bundle and the Kubernetes manifest. Needs micromamba.
	@deploy/dev/setup.sh generate
	UPDATE_EXPECT=1 cargo test --locked --workspace --tests the_reference_
	python3 crates/sdk/python/generate.py
	cd crates/sdk/typescript && npm ci --silent --ignore-scripts && node generate.js
	npm ci --silent --ignore-scripts --prefix crates/dashboard/ui
	npm run --silent --prefix crates/dashboard/ui build
	deploy/kube-test/chart.sh --update

ci-full: ## Runs every part of CI. `.ci/run` skips those whose files are as they were when they last passed.
	.ci/run --full

suite: ## Tests with programs other than ours, such as a browser: NAME=docs. Without NAME, lists them.
	@deploy/dev/suite.sh $(NAME)

chaos: ## Injects faults: NAME=cluster SEED=n. Without NAME, lists the runs.
	@RUN_SECONDS=$(SECONDS) chaos/run.sh $(NAME)

bench: ## Measures a release build: NAME=node ONLY=part-of-a-name. Without NAME, lists the benchmarks.
	@loadtest/bench.sh $(NAME)

fuzz: ## Feeds random and damaged input to every decoder, for SECONDS=n each, and random commands to the state machine.
	@deploy/dev/setup.sh
	BOLERO_RANDOM_TEST_TIME_MS=$$(($(SECONDS) * 1000)) cargo test --locked --workspace fuzz
	FUZZ_SECONDS=300 cargo test --locked --workspace --test it random_commands

release: ## Builds the binary to ship, optimized with profiles of a training load: dist/orchestra in the target directory.
	@deploy/dev/setup.sh
	deploy/release.sh

dist: ## Builds the tarball, .deb, wheels, npm package, image and chart, in packages/ of the target directory: PROGRAM=a finished one. Needs root.
	@deploy/dev/setup.sh dist
	deploy/dist/build.sh

dist-test: $(if $(ONLY),,dist) ## Installs each package outside the checkout, and runs a session with it: ONLY=steps SKIP=steps. Needs root.
	@deploy/dev/setup.sh dist-test
	deploy/dist/test/run.sh
