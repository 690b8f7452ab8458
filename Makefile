# `make` lists the commands. The tests and the demo use the Consul on this machine. If there is none, they download Consul: see
# tests/support/find-consul.
SHELL := bash
.SHELLFLAGS := -euo pipefail -c

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
HOST = $(shell rustc -vV | sed -n 's/^host: //p')
BINARY = $(TARGET)/$(HOST)/release/convene
# Creates the test cluster if there is none, loads the images, and sets the variables that the tests read.
ON_CLUSTER = variables=$$(tests/e2e/images); eval "$$variables";

.PHONY: help demo test e2e bench-cluster bench-node bench-inject bench-sync bench-secure bench-backup bench-helm bench-long-log bench-rescue chaos reference lint static clean

help: ## list these commands
	@sed -n 's/^\([a-z0-9-]*\):.*## /make \1\t/p' $(firstword $(MAKEFILE_LIST)) | expand -t 20

# With SVG=FILE, the demo also writes its picture: `make demo SVG=docs/demo.svg` draws that of README.md.
demo: ## restart Consul servers on this machine, with and without convene, while clients write
	consul=$$(tests/support/find-consul); cargo build --locked --bin convene --example demo; $(TARGET)/debug/examples/demo $(TARGET)/debug/convene "$$consul" $(SVG)

test: ## run every test that this machine can run without Kubernetes, and list the rest
	@tests/run

E2E = cargo test --locked --test e2e --
# These tests measure how long writes pause, so only three of them run at a time, beside `away`, which begins first and mostly sleeps.
MEASURED = away:: existing:: external:: formation:: restarts::

# The lives take longest, and mostly wait. So they begin together with the other tests.
e2e: ## run the tests on Kubernetes, in a cluster made with kind, or in that of CLUSTER
	$(ON_CLUSTER) $(E2E) --test-threads=4 $(MEASURED); \
	$(E2E) --test-threads=3 life:: & lives=$$!; \
	code=0; $(E2E) --test-threads=4 $(addprefix --skip=,$(MEASURED) life::) || code=$$?; \
	wait $$lives; exit $$code

# The benches mostly wait, so they are built with the dev profile, which compiles faster.
BENCH = cargo bench --profile dev --locked --features e2e --bench

bench-cluster: ## measure how long servers on Kubernetes take to form, restart and recover
	$(ON_CLUSTER) $(BENCH) cluster

bench-node: ## measure how long applications see errors after a node has died, or while a disk hangs
	$(ON_CLUSTER) $(BENCH) node

MANIFESTS ?=

bench-inject: ## take over the Consul servers of MANIFESTS="FILE..." with `convene inject`, while clients write
	$(ON_CLUSTER) CONVENE_BENCH_MANIFESTS="$(MANIFESTS)" $(BENCH) inject

bench-sync: ## measure what users of Consul notice while applications and Consul's clients are replaced
	$(ON_CLUSTER) $(BENCH) sync

bench-secure: ## run only the tests of `make e2e` for secure servers: refusals, lost disks, new certificates, and more
	$(ON_CLUSTER) $(E2E) life::security life::upkeep secrets::

bench-backup: ## run only the tests of `make e2e` that save backups, delete all volumes, and restore, with 100,000 keys
	$(ON_CLUSTER) BACKUP_KEYS=100000 $(E2E) life::upkeep backups::

bench-helm: ## run only the tests of `make e2e` that install, change and uninstall the Helm chart
	$(ON_CLUSTER) $(E2E) life:: helm::

bench-long-log: ## restart servers that must first apply a log of 1 GB, while clients write and read
	$(ON_CLUSTER) $(BENCH) long_log

bench-rescue: ## measure how soon plain servers write again after the loss of two disks, with `rescue` and by hand
	$(ON_CLUSTER) $(BENCH) rescue

SECONDS ?= 600
SETUP ?= fast-failover

chaos: ## disturb SETUP=fast-failover, or an example, for SECONDS=600; fails if a write is lost, or a planned step pauses writes
	$(ON_CLUSTER) CONVENE_CHAOS_SETUP=$(SETUP) CONVENE_CHAOS_SECONDS=$(SECONDS) $(BENCH) chaos

reference: ## generate docs/reference from the source code
	UPDATE=1 cargo test --locked --workspace --quiet --lib --test integration -- --test-threads=1 up_to_date

lint: ## check formatting, code and documentation; also scripts and dependencies if shellcheck and cargo-deny are installed
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets --test e2e --all-features -- -D warnings
	cargo clippy --locked --package consul-convene --no-default-features -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps
	@if command -v shellcheck >/dev/null; then shellcheck $$(git grep -lE '^#!.*sh$$'); else echo "not checked: scripts (shellcheck)"; fi
	@if command -v cargo-deny >/dev/null; then cargo deny check bans licenses sources; else echo "not checked: dependencies (cargo install --locked cargo-deny)"; fi

static: ## build the release binary without shared libraries, as in the image
	RUSTFLAGS="-C target-feature=+crt-static" cargo build --locked --release --bin convene --target $(HOST)
	@ls -l $(BINARY)

clean: ## remove what was built
	cargo clean
