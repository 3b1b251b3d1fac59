# Tests, benchmarks and demos. The Makefile includes this file and defines the variables. The soak is in mk/soak.mk.
#
#   make check              the formatter, the Rust tests, and one end-to-end test of each product; ends with each part's result and time
#   make check-all          those, then the scenarios, go-dqlite's suite, the C API under valgrind, installation and linters
#   make test               the Rust tests; ffi-test, install-test, program-test and go-test are other parts
#   make simulate           all simulations on new seeds, optimised, on all processors; MINUTES=30, ONLY=TEXT for those with it in their names
#   make scenarios          the system tests that pytest runs; ONLY=EXPRESSION for those that match, SEED=N, SEEDS=COUNT, WORKERS=COUNT
#   make fmt clippy doc     the format, lints and documentation of all crates; make deny: their dependencies; make lint: scripts and Go
#   make large-test         databases that are larger than memory: ten minutes
#   make release            make HEAD a release: record its samples, and raise the number
#   make header             write dqlite.h and cowsql.h in include/ anew from src/ffi and cbindgen.toml
#   make demo               three nodes, clients, the leader killed again and again: to look at
#   make demo-programs      the same under a Python program and the sqlite3 shell, which know SQLite alone
#   make failover           how long clients wait for another leader, in 1,000 tries, and 1,000 restarts: an hour
#   make oracle-test        a minute of random transactions with plain SQLite as the oracle
#   make bench              benchmarks beside the packaged C library, and of programs that use SQLite, in short; BENCH=, CLUSTER_BENCH= and
#                           PROGRAMS_BENCH= for all of it (benches/run NAME --help)

.PHONY: header check check-all test-build fmt clippy workspace-clippy fuzz-clippy demo-clippy doc deny licences lint \
	test locked-test newest-sqlite-test ffi-test install-test program-test release-test go-test crash-test \
	large-test format-test message-test arm64-test bench failover demo-build demo demo-programs

TEST := test --locked $(TEST_PROFILE) $(PLATFORM_FEATURES) $(TEST_PACKAGES)
# For tests that are chosen by name, after `--`: a filter that matches none fails.
FILTERED_TEST = tools/rust_filters.py $(CARGO) $(TEST)
# The server and the examples that the Rust tests use, whatever PROFILE is.
NODE       := $(TARGET)/debug/dqlite-node
BUILD_NODE := $(CARGO) build --locked $(TEST_PROFILE) $(PLATFORM_FEATURES) --workspace --bins --examples

# The seed of random tests. The environment sets it only by the longer name: this one is common there.
SEED := $(or $(DQLITE_TEST_SEED),1)

header:
	DQLITE_TEST_REWRITE=1 $(FILTERED_TEST) --test sources -- header::

.PHONY: reference
reference:
	$(BUILD_NODE)
	tools/reference $(NODE)

# With debug assertions, which also find overflows. Cargo locks its folder, so all is built first.
CHECK = PROFILE=test GO=v3 MAKE='$(MAKE)' DQLITE_TEST_SEED=$(SEED) tools/check $@
check: deps
	@$(CHECK) test-build then rust-tests 'fmt ffi-example-test go-example-test demo-test smoke-scenarios more-rust-tests'

# Some of go-dqlite's tests have short deadlines, so they run alone.
check-all: check
	@$(CHECK) test-build then 'deny lint install-test ffi-suite-test' check-scenarios 'server-files-test seeded-history-test' then go-suite-test

test-build:
	$(CARGO) build --locked $(TEST_PROFILE) $(PLATFORM_FEATURES) --workspace --lib --bins --examples --tests
	@$(SUBMAKE) all programs package-parts

fmt:
	$(CARGO) fmt --all --check
	cd fuzz && $(CARGO) fmt --check

clippy: workspace-clippy fuzz-clippy demo-clippy

workspace-clippy:
	$(CARGO) clippy --locked --workspace --all-targets $(PLATFORM_FEATURES) -- -D warnings

# Nothing is linked, so libFuzzer is not built.
fuzz-clippy:
	CUSTOM_LIBFUZZER_PATH=/libunused.a $(CARGO) clippy --locked --all-targets --manifest-path fuzz/Cargo.toml --target-dir '$(TARGET)' -- -D warnings

# dqlite-node as `make demo` builds it.
demo-clippy:
	$(CARGO) clippy --locked -p dqlite-node --no-default-features -- -D warnings

# For contributors: with private items, and with the library's modules, which `cargo doc` hides.
doc: export RUSTDOCFLAGS := -D warnings -A rustdoc::private_intra_doc_links --cfg internal_docs
doc:
	$(CARGO) doc --locked --workspace --exclude dqlite --no-deps --lib --document-private-items

# Licences, sources and security advisories of the dependencies of all crates.
deny:
	@tools/deny

# The same without the advisories, which change from day to day.
licences:
	@tools/deny --without-advisories

# Scripts and Go files, except those in tools/unlinted.txt; the manual's links and navigation.
lint:
	@tests/system/skip_test.py
	@tools/lint
	@tools/check-links
	@tools/book --check

RUST_TESTS = DQLITE_TEST_SEED=$(SEED) DQLITE_TEST_LIBRARY='$(abspath $(DIST)/$(REALNAME))' $(CARGO) $(TEST) --no-fail-fast
test: shared
	$(RUST_TESTS)

# Cargo runs one test program at a time, and many mostly wait. So two lanes of `make check` share them. The first has the examples in the docs.
.PHONY: rust-tests more-rust-tests
SHARE_PROGRAMS = --config 'target."cfg(all())".runner=["$(CURDIR)/tools/run-once"]'
rust-tests:
	$(RUST_TESTS) $(SHARE_PROGRAMS)
more-rust-tests:
	$(RUST_TESTS) $(SHARE_PROGRAMS) --tests

# On random seeds, unless SEED is given. Only the command line sets MINUTES.
.PHONY: simulate
MINUTES := 30
simulate:
	@tools/deps demo
	@CARGO='$(CARGO)' tools/simulate --minutes='$(MINUTES)' --only='$(ONLY)' $(if $(filter command,$(origin SEED)),--seed='$(SEED)')

# The checker of histories must find a seeded bug. Needs PROFILE=test.
.PHONY: seeded-history-test
seeded-history-test: shared
	$(SCENARIOS) $(SERIAL) tests/system/histories -m check

# Threads take turns in SQLite, as in a Go program that put it into single-thread mode.
locked-test:
	LIBDQLITE_SQLITE_THREADS=lock $(FILTERED_TEST) --test client -- --skip latency:: --skip takeover::
	LIBDQLITE_SQLITE_THREADS=lock $(FILTERED_TEST) --test compat -- transcripts::

newest-sqlite-test:
	tests/system/newest-sqlite

# Releases that distributions ship, and the newest. The first target checks only that they have all symbols.
SHIPPED_SQLITES := 3.46.1 3.53.4 3.54.1 3.55.0
.PHONY: sqlite-symbols-test sqlite-releases-test $(SHIPPED_SQLITES:%=sqlite-%-test)
SQLITE_RELEASES = LD_LIBRARY_PATH='$(abspath $(DIST))' tests/system/sqlite-releases --load '$(DIST)/$(REALNAME)' --load '$(DIST)/dqlite-node'
sqlite-symbols-test: shared server
	$(SQLITE_RELEASES) $(addprefix --only-load=,3.34.0 $(SHIPPED_SQLITES))

$(SHIPPED_SQLITES:%=sqlite-%-test): sqlite-%-test: shared server
	$(SQLITE_RELEASES) $*

sqlite-releases-test: sqlite-symbols-test $(SHIPPED_SQLITES:%=sqlite-%-test)

.PHONY: ffi-example-test ffi-suite-test
ffi-test: all
	ffi-tests/run

ffi-example-test: all
	DQLITE_TEST_ONLY=example ffi-tests/run

ffi-suite-test: all
	DQLITE_TEST_EXCEPT=example ffi-tests/run

install-test: all
	@MAKE='$(MAKE) PROFILE=$(PROFILE)' tests/system/install.sh
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' tests/system/consumers.sh

# Scenarios mostly wait, so more of them run at once than a small machine has processors.
# Only the command line sets these: the names are common in the environment.
WORKERS := 5
ONLY    :=
SEEDS   := 1
SCENARIOS = tools/scenarios --libraries='$(DIST)' --program=$(NODE) --seed=$(SEED) --seeds=$(SEEDS) \
	--numprocesses=$(WORKERS) --maxschedchunk=1 --durations=5 -ra
# For the scenarios with the marker `serial`, which keep the processors busy, and print a line of figures.
SERIAL := --numprocesses=0 --capture=no

# On the build of the Rust tests, unless PROFILE is given.
.PHONY: scenarios scenario-test
scenarios:
	@$(SUBMAKE) $(if $(filter file,$(origin PROFILE)),PROFILE=test) scenario-test

scenario-test: all programs package-parts
	$(BUILD_NODE)
	$(SCENARIOS) $(if $(ONLY),-k '$(ONLY)',-m check)

.PHONY: smoke-scenarios check-scenarios server-files-test demo-test
program-test: test server-files-test demo-test smoke-scenarios check-scenarios
server-files-test demo-test smoke-scenarios check-scenarios gate-scenarios failed-seeds-test: export PATH := $(abspath $(dir $(NODE))):$(abspath $(DIST)):$(PATH)

smoke-scenarios: all package-parts
	$(BUILD_NODE)
	$(SCENARIOS) -m smoke --numprocesses=0

check-scenarios: all programs package-parts
	$(BUILD_NODE)
	$(SCENARIOS) -m 'check and not smoke and not serial' --size=oracle-seeds=50

# The generated reference, and the systemd units.
server-files-test: all
	$(BUILD_NODE)
	tools/reference --check $(NODE)
	crates/dqlite-node/tests/units $(NODE)

# Three servers, with the leader killed under load.
demo-test: all
	$(BUILD_NODE)
	examples/demo 1

# The scenarios marked `shipped`, on the programs in dist/, which `.ci/run full` builds with optimisation. `musl-short` has those of the static server.
.PHONY: built-programs-test
built-programs-test: all programs package-parts
	@tools/deps deb
	$(SCENARIOS) --program='$(DIST)/dqlite-node' -m 'shipped and not serial' --ignore=tests/system/static

# The scenarios that tests/system/short-soak.txt takes from the soak.
.PHONY: short-soak-test
short-soak-test: all programs package-parts
	$(SCENARIOS) --program='$(DIST)/dqlite-node' --short-soak --size=long=0

# The stored data of all releases, and the interfaces of the last.
release-test: all programs package-parts
	$(CARGO) $(TEST) --test rust_feed_api --test embed --no-run
	$(SCENARIOS) --program='$(DIST)/dqlite-node' tests/system/releases

LAST_RELEASE := adc89550

# Makes HEAD a release: records its samples and interfaces, and raises the number for the work that follows.
.PHONY: release
release:
	@[ -z "$$(git status --porcelain)" ] || { echo 'make release: commit or remove the changes first' >&2; exit 1; }
	$(MAKE) release-test
	tests/system/releases/record '$(abspath $(DIST))' '$(abspath $(DIST))/dqlite-node'
	$(MAKE) compare-record
	tools/next-release

# Says so where there is no Go toolchain. GO=v3 for one release.
go-test: shared
	go-dqlite-compat/run '$(abspath $(DIST))' $(GO)

# Its two parts, and the suite without the tests that need an idle machine.
.PHONY: go-example-test go-suite-test go-untimed-test go-build
go-example-test go-suite-test go-untimed-test: go-%-test: shared
	DQLITE_TEST_GO_PART=$* go-dqlite-compat/run '$(abspath $(DIST))' $(GO)

# Fills Go's cache for both parts.
go-build: shared
	DQLITE_TEST_GO_PART=build go-dqlite-compat/run '$(abspath $(DIST))' $(GO)

# A node on a disk that fails, and one killed under load, again and again; on the disk of the build folder. Then three processes that are
# stopped and go on, PAUSES times, a leader that one statement keeps from serving, and servers that are not who they should be
# (soak-identity has more cases).
PAUSES ?= 6
crash-test: shared
	$(SCENARIOS) tests/system/crash -m shipped -k 'not small_cache' --size=pauses=$(PAUSES)
	@$(SUBMAKE) history-test

# Random transactions: on a cluster under all kinds of faults, checked for strict serialisability; and on one node beside plain SQLite.
.PHONY: history-test oracle-test small-cache-test
history-test: shared
	$(SCENARIOS) $(SERIAL) tests/system/histories -m shipped -k 'not small_cache'

ORACLE_SEED ?= $(SEED)
oracle-test: shared
	$(SCENARIOS) $(SERIAL) tests/system/oracle -m shipped --seed=$(ORACLE_SEED)

# Databases beyond a memory budget. Then other tests once more, with hardly a page in memory.
LARGE ?=
large-test: shared programs
	$(SCENARIOS) --program='$(DIST)/dqlite-node' tests/system/large -rP $(LARGE)
	$(SCENARIOS) tests/system/crash -k small_cache --numprocesses=0
	@$(SUBMAKE) small-cache-test

small-cache-test: shared
	$(SCENARIOS) $(SERIAL) tests/system/histories -k small_cache
	LIBDQLITE_TEST_CACHE_PAGES=16 go-dqlite-compat/run '$(abspath $(DIST))' v3

# Codecs, formats, and the recorded data directories; random damage to these is left out: it takes too long under qemu.
format-test: message-test
	$(CARGO) test --locked -p dqlite-formats
	$(FILTERED_TEST) --lib -- codec:: format::
	$(FILTERED_TEST) --test compat -- golden_datadir:: --skip no_flip_or_cut_anywhere

# The recorded messages of clients and nodes.
message-test:
	$(FILTERED_TEST) --test compat -- golden_client:: golden_peer:: peer_vectors::

# The library for arm64 under qemu: recorded messages, and nodes on the recorded data directories. Says so where a tool for it cannot be had.
arm64-test:
	@MAKE='$(MAKE)' tests/system/architecture arm64 --short

BENCH ?= --runs 1 --seconds 1
DEBIAN_BENCH ?= --runs 1 --seconds 2
PROGRAMS_BENCH ?= --runs 1 --seconds 0.2 --rtt 0,1
CLUSTER_BENCH ?= --rtt 10 --runs 1 --seconds 1 --tries 2 --lag 20 --size 64 --commits 20000
bench: deps
	@$(MAKE) --no-print-directory shared vfs
	benches/run compare '$(abspath $(DIST))' sid $(BENCH)
	benches/run cluster '$(abspath $(DIST))' sid $(CLUSTER_BENCH)
	benches/run debian '$(abspath $(DIST))' $(DEBIAN_BENCH)
	benches/run programs '$(abspath $(DIST))' $(PROGRAMS_BENCH)

FAILOVERS ?= 1000
failover: deps
	DQLITE_TEST_FAILOVERS=$(FAILOVERS) $(FILTERED_TEST) --test cluster -- --nocapture --test-threads 1 liveness links::a_leader

DEMO_RUN = PATH='$(abspath $(TARGET))/demo:$(abspath dist/dev)':"$$PATH"
demo-build:
	@echo 'Building dqlite-node without optimisation. The first time takes about three minutes.'
	@CARGO_TERM_PROGRESS_WHEN=never $(CARGO) build --locked --profile demo --no-default-features -p dqlite-node

demo:
	@tools/deps demo
	@$(MAKE) --no-print-directory demo-build
	@$(DEMO_RUN) examples/demo

demo-programs:
	@tools/deps demo demo-programs
	@$(MAKE) --no-print-directory PROFILE=dev DIST=dist/dev demo-build vfs
	@$(DEMO_RUN) examples/demo-programs
