# Run `make` to list the targets. `make test` and `make demo` download or build Consul while cargo
# compiles, unless it is installed; see tests/support/find-consul.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
HOST = $(shell rustc -vV | sed -n 's/^host: //p')
BINARY = $(TARGET)/$(HOST)/release/convene
# Creates the test cluster if needed, loads the images and exports the tests' environment variables.
# `$(call ON_CLUSTER,FLAG)` passes a flag to that script.
ON_CLUSTER = variables=$$(tests/e2e/images $(1)); eval "$$variables";

.PHONY: help demo test e2e e2e-core bench-cluster bench-node bench-idle bench-inject bench-backup bench-day-two bench-rescue bench-snapshot chaos mutants reference consul-version lint static clean

help: ## list these targets
	@sed -n 's/^\([a-z0-9-]*\):.*## /make \1\t/p' $(firstword $(MAKEFILE_LIST)) | expand -t 20

# With SVG=FILE, the demo also saves its chart. `make demo SVG=docs/demo.svg` updates the README's.
demo: ## restart Consul servers on this machine, with and without convene, while clients write
	cargo build --locked --bin convene --example demo & build=$$!; trap 'kill $$build 2>/dev/null || true' EXIT; \
	consul=$$(tests/support/find-consul); wait $$build; trap - EXIT; \
	$(TARGET)/debug/examples/demo $(TARGET)/debug/convene "$$consul" $(SVG)

test: ## run every test that this machine can run without Kubernetes, and list the rest
	@tests/run

E2E = cargo test --locked --test e2e --

e2e: ## run the end-to-end tests in a kind cluster, or in the cluster that CLUSTER manages
	$(call ON_CLUSTER,--released) tests/e2e/run

e2e-core: ## run only the end-to-end tests in tests/e2e/core.txt
	$(ON_CLUSTER) tests/e2e/run tests/e2e/core.txt

# Pods always run the release build. PROFILE applies to the benches themselves, which mostly wait,
# and to the convene commands that they run on this host.
PROFILE ?= dev
BENCH = cargo bench --profile $(PROFILE) --locked --features e2e --bench

bench-cluster: ## measure how long servers on Kubernetes take to form, restart and recover
	$(ON_CLUSTER) $(BENCH) cluster

bench-node: ## measure how long applications see errors after a node failure or while a disk hangs
	$(ON_CLUSTER) $(BENCH) node

bench-idle: ## measure the CPU and memory that convene and Consul use in an idle cluster
	$(ON_CLUSTER) $(BENCH) idle

MANIFESTS ?=

bench-inject: ## migrate the Consul servers in MANIFESTS="FILE..." with `convene inject` under write load
	$(ON_CLUSTER) CONVENE_BENCH_MANIFESTS="$(MANIFESTS)" $(BENCH) inject

bench-inject-size: ## measure how the time of `convene inject` grows with its input; needs no cluster
	$(BENCH) inject_size

bench-backup: ## run only the e2e tests for backup and restore, with 100,000 keys
	$(ON_CLUSTER) BACKUP_KEYS=100000 $(E2E) lifecycle::upkeep backups::

bench-day-two: ## time `convene backup`, `replace-disk` and `rotate`, beside the shell that does the same
	$(ON_CLUSTER) $(BENCH) day_two

bench-rescue: ## measure how soon plain Consul accepts writes after losing two disks, with `rescue` and by hand
	$(ON_CLUSTER) $(BENCH) rescue

bench-snapshot: ## time `convene snapshot` with 1 MB and 500 MB of data, beside `kubectl exec` pipelines
	$(ON_CLUSTER) $(BENCH) snapshot

SECONDS ?= 600
SETUP ?= fast-failover

chaos: ## inject faults into SETUP=fast-failover or an example for SECONDS=600; fails if a write is lost or a planned step pauses writes
	$(ON_CLUSTER) CONVENE_CHAOS_SETUP=$(SETUP) CONVENE_CHAOS_SECONDS=$(SECONDS) $(BENCH) chaos

BASE ?= origin/main

mutants: ## check that a test notices each change to the rules since BASE=origin/main; needs cargo-mutants
	@mkdir -p $(TARGET)
	git diff --merge-base $(BASE) --output=$(TARGET)/rules.diff -- crates/rules crates/rescue
	env -u CARGO_TARGET_DIR cargo mutants --package convene-rules --package convene-rescue \
		--in-diff $(TARGET)/rules.diff --output $(TARGET)

# Runs in name order, so the manifests (`chart::`) are written before the pages that read them.
reference: ## generate docs/reference from the source code, and manifests from the chart; needs Helm
	UPDATE=1 cargo test --locked --workspace --quiet --lib --test integration -- --test-threads=1 --include-ignored up_to_date

# The files that name the default version. Elsewhere, a version records what was measured or tested.
DEFAULT_CONSUL_FILES = CONTRIBUTING.md Dockerfile deploy docs tests/chart/values.yaml tests/e2e tests/support/find-consul

consul-version: ## change the default version of Consul to VERSION=X.Y.Z
	@[[ "$(VERSION)" =~ ^[0-9]+\.[0-9]+\.[0-9]+$$ ]] || { echo "usage: make $@ VERSION=X.Y.Z" >&2; exit 64; }
	old=$$(sed -n 's/^appVersion: //p' deploy/Chart.yaml); \
	git grep -lF "$$old" -- $(DEFAULT_CONSUL_FILES) | \
		xargs sed -Ei "s/(consul:|consul-convene:|[tT]ag: |appVersion: |^VERSION=|image.tag. \| .)$${old//./\\.}\b/\1$(VERSION)/g"

lint: ## check formatting, code and documentation; also scripts and dependencies if shellcheck and cargo-deny are installed
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets --all-features -- -D warnings
	cargo clippy --locked --workspace --test e2e --all-features -- -D warnings
	cargo clippy --locked --package consul-convene --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps
	@if command -v shellcheck >/dev/null; then shellcheck $$(git grep -lE '^#!.*sh$$'); else echo "not checked: scripts (shellcheck)"; fi
	@if command -v cargo-deny >/dev/null; then cargo deny check bans licenses sources; else echo "not checked: dependencies (cargo install --locked cargo-deny@0.19.0)"; fi

# RUSTFLAGS would replace the flags in static.toml.
static: ## build the static release binary, with the same flags as the image
	env -u RUSTFLAGS cargo build --config .cargo/static.toml --locked --release --bin convene --target $(HOST)
	@ls -l $(BINARY)

clean: ## remove the build artifacts
	cargo clean
