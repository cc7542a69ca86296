# Holdfast. `make demo` and `make test` are all that a newcomer needs; `make help` lists the rest.

SHELL := /bin/bash
CARGO := cargo
# Descriptor 9 is where tools/cxx tells how far RocksDB is.
BUILD := HOLDFAST_PROGRESS=9 $(CARGO)
BIN   := target/debug
# The example is built for its test dependencies: cargo then chooses the same
# features of everything as for the tests, and builds nothing twice.
CRATES   := --workspace --exclude sim --exclude model --example front_end
PROGRAMS := --bins
# The benchmarks are built beside these, so that cargo chooses the same features and reuses their dependencies.
SHIPPED  := -p dag-server -p dagctl -p mail-front -p backup-agent -p dag-console
MARKER  := holdfast: planted faults are in here
SEED  ?= 1
N     ?= 200
MINUTES ?= 30
SECS  ?= 30
BENCH ?= all
ONLY  ?=
JOBS  ?=
# CI passes --skip-unchanged.
TEST_OPTIONS :=
# The programs that process tests and clients run against.
HOLDFAST_BIN ?= $(BIN)
WITH_PROGRAMS = HOLDFAST_BIN="$$(realpath "$(HOLDFAST_BIN)")"
XTASK := HOLDFAST_PROGRESS=9 $(BIN)/xtask 9>&2
PROCESS_TESTS = $(WITH_PROGRAMS) $(XTASK) test --suite process --no-build $(JOBS:%=--jobs %)
# tools/needs installs outside programs here.
TOOLS := $(or $(HOLDFAST_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/holdfast)/tools
export PATH := $(PATH):/usr/sbin:$(TOOLS)/bin
export NODE_PATH ?= $(TOOLS)/node_modules
export PYTHONPATH ?= $(TOOLS)/python

.PHONY: help
help: ## What can be made
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: prepare
prepare:
	@tools/prepare

.PHONY: build
build: prepare ## The daemon and the admin CLI for daily work: target/debug/holdfastd, dagctl
	$(BUILD) build --locked $(CRATES) $(PROGRAMS) 9>&2
	@tools/dependencies keep || echo "the next clone compiles the dependencies again: they could not be kept"

.PHONY: dist
dist: prepare ## The programs as they are shipped, optimised as a whole: target/dist
	$(BUILD) build --locked --profile dist $(SHIPPED) --bins 9>&2
	@! grep -l "$(MARKER)" target/dist/holdfastd target/dist/dagctl target/dist/holdfast-backup target/dist/holdfast-console || \
		{ echo "built with planted faults: do not ship"; exit 1; }

.PHONY: deb
deb: dist ## Debian packages of them in target/debian: holdfast, and holdfast-client with dagctl alone
	tools/deb target/dist

.PHONY: tarball
tarball: dist ## The same programs in target/tarball, with a checksum; they run without Rust or an installation
	tools/tarball target/dist target/tarball

.PHONY: image
image: deb ## A container image made from that package and Debian's: target/image/holdfast.tar
	tools/image

.PHONY: deb-test
deb-test: deb ## The packages installed, used, upgraded and removed in a fresh Debian 12; as root (RELEASED=an older .deb)
	tools/deb-test $(RELEASED)

.PHONY: machines-test
machines-test: deb ## docs/getting-started.md on three machines under systemd, then each powered off and one replaced (as root)
	tools/machines-test

.PHONY: queue-test
queue-test: deb ## Servers destroyed with their Postfix queues under systemd, and every accepted message accounted for (as root)
	tools/queue-test

.PHONY: year-test
year-test: deb ## A first year under systemd, from the last release on one machine to two sites and a restore (as root)
	tools/year-test "$$(tools/released --package 95e3d34e)/holdfast.deb"

.PHONY: install-test
install-test: prepare ## The documented `cargo install --git` of the last commit delivers every program
	CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 tools/install-test --debug

.PHONY: demo
demo: PROGRAMS := --bin holdfastd --bin dagctl
demo: build ## A two-site DAG: mails in, its active node killed, every mail back (MAIL=folder)
	$(BIN)/dagctl demo $(if $(MAIL),--mail "$(MAIL)")
	@test -x $(BIN)/holdfast-console || echo "The gateway and the console are not built yet. Build them with: make build"

.PHONY: tests-built
tests-built: build
	$(XTASK) test --no-run $(TEST_OPTIONS)

.PHONY: test
test: build ## Every test of one machine's code; no root, no network, no fixed port
	$(XTASK) test $(TEST_OPTIONS) $(JOBS:%=--jobs %) $(ONLY)
	@tools/no-planted-faults "$(MARKER)" $(BIN)/holdfastd

.PHONY: fuzz
fuzz: prepare ## Inputs that nobody wrote, for every parser and frame: N=1000000 each
	HOLDFAST_FUZZ_INPUTS=$(if $(filter file,$(origin N)),1000000,$(N)) \
		$(BUILD) test --locked --workspace --tests --no-fail-fast 9>&2 -- fuzz --nocapture

.PHONY: examples
examples: build ## The example front ends in Rust, Python and Node, while nodes and a site fail
	tools/examples "$(CURDIR)/$(BIN)"

.PHONY: faults-built
faults-built: build
	$(XTASK) test --suite process --no-run

# Nodes have several threads from four cores on. The other targets keep the default of the machine.
.PHONY: faults
faults: faults-built ## Real processes under a dozen kinds of real faults, in a few minutes
	HOLDFAST_WORKER_THREADS=$${HOLDFAST_WORKER_THREADS:-4} $(PROCESS_TESTS) $$(grep '^::' chaos-tests/cluster/faults.txt)

.PHONY: chaos
chaos: faults-built ## Every test with real processes, which takes hours (ONLY="parts of names" JOBS=3)
	$(PROCESS_TESTS) $(ONLY)

.PHONY: test-tools
test-tools: ## Installs the outside programs that tests need, and builds the released versions; as root on a test machine
	tools/needs install

# Make would expand a dollar sign in this text.
ifdef BECAUSE
override BECAUSE := $(value BECAUSE)
export BECAUSE
endif

.PHONY: release-check
release-check: PROGRAMS := --bin xtask
release-check: build ## Every check on the shipped programs of this commit, resumable: MINUTES=45 (FAMILY=, OLDEST=, ONLY=)
	HOLDFAST_LONG=1 $(XTASK) release-check $(if $(filter file,$(origin MINUTES)),,--minutes="$(MINUTES)") $(JOBS:%=--jobs %) \
		$(FAMILY:%=--family %) $(OLDEST:%=--oldest %) $(EXPLAIN:%=--explain %) $(ONLY)

.PHONY: browser
browser: faults-built ## The console in Chromium: changes under load, the loss of a site, accessibility
	tools/browser install
	$(PROCESS_TESTS) ::console_browser:: ::in_a_browser_

.PHONY: screenshots
screenshots: faults-built ## The README's picture, and every page of the console in target/screenshots (DATABASES=500)
	tools/browser install
	HOLDFAST_BIN="$(CURDIR)/$(BIN)" HOLDFAST_DATABASES=$(or $(DATABASES),0) \
		$(CARGO) test --locked --workspace --test cluster -- --ignored --nocapture --test-threads=1 console_browser::screenshots
	cp target/screenshots/readme.png docs/console.png

.PHONY: clients
clients: build ## Other people's mail programs against the gateway; as root (ONLY=part of a test's name)
	$(WITH_PROGRAMS) unshare --net --pid --kill-child --mount-proc \
		sh -c 'python3 -B -m unittest discover -v -s chaos-tests/clients -k "*$(ONLY)*"; exit'

.PHONY: sample
sample: build ## Small stores of this version, for the test that every later version opens them
	HOLDFAST_BIN="$(CURDIR)/$(BIN)" $(BUILD) test --locked --workspace --test cluster 9>&2 -- --ignored make_the_sample --nocapture

.PHONY: recording
recording: prepare ## At a release: what the commands of its DAG version write, for the test that this never changes: VERSION=5
	@test -n "$(VERSION)" || { echo "Give the DAG version that is released: make recording VERSION=5"; exit 2; }
	@! test -e chaos-tests/recorded/version-$(VERSION).gz || { echo "Version $(VERSION) is recorded already, and is frozen."; exit 2; }
	rm -rf target/recording && mkdir -p target/recording
	HOLDFAST_RECORD="$(CURDIR)/target/recording" $(BUILD) test --locked -p mailbox -p active-manager -p directory --lib --test it 9>&2
	cat target/recording/* | gzip -9n >chaos-tests/recorded/version-$(VERSION).gz

.PHONY: lint
lint: build ## Formatting, clippy, the examples' linters, and the rules of ARCHITECTURE.md
	$(CARGO) fmt --all --check
	$(BIN)/xtask deps
	$(BIN)/xtask docs
	$(BIN)/xtask logs
	tools/lint-examples
	$(BUILD) clippy --locked --workspace --lib --bins --tests --examples 9>&2 -- -D warnings
	$(BUILD) clippy --locked --workspace --test cluster 9>&2 -- -D warnings

.PHONY: chart
chart: PROGRAMS := --bin xtask
chart: build ## The README's chart, from the ratios in docs/reference/benchmarks.md
	$(BIN)/xtask chart

.PHONY: book
book: ## The manual as a searchable site in target/book; needs mdBook 0.5 and Python 3
	mdbook build docs

.PHONY: api
api: ## buf: the API's style, and nothing taken back that callers rely on (`tools/buf keep` renews)
	tools/buf check

.PHONY: sim
sim: prepare ## Simulated clusters from a seed: SEED=1 N=200
	$(BUILD) run --locked -p sim 9>&2 -- run --seed $(SEED) --count $(N)

.PHONY: model
model: prepare ## The protocol, every order of events: MINUTES=5
	$(BUILD) run --locked -p model 9>&2 -- check --minutes $(if $(filter file,$(origin MINUTES)),5,$(MINUTES))

.PHONY: soak
soak: prepare ## Simulated clusters until the time is up: MINUTES=30
	$(BUILD) run --locked -p sim 9>&2 -- soak --minutes $(MINUTES) --seed $(SEED)

.PHONY: mutants
mutants: prepare ## Plants each fault in the simulator or the model (docs/internals/testing.md); a table in target/mutants.md: N=200 seeds each
	$(BUILD) run --locked -p sim 9>&2 -- mutants --seeds $(N) --table target/mutants.md
	$(BUILD) run --locked -p model 9>&2 -- mutants

.PHONY: bench
bench: dist ## Deliveries a second, latency, gaps, memory, beside the disk's limit: SECS=30 a cell, BENCH=scale
	$(BUILD) build --locked --profile dist $(SHIPPED) -p bench --bin bench 9>&2
	HOLDFAST_BIN="$(CURDIR)/target/dist" target/dist/bench $(BENCH) --seconds $(SECS)
