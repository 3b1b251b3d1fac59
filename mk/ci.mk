# The parts of .ci/run. The Makefile includes this file after the other files with tests.
#
#   make gate-build     compiles and fetches what the gate's tests need; meanwhile the linters and type checkers run
#   make gate-test      the gate's tests beyond `make check`
#   make full-STAGE     one of FULL_STAGES below, for the seed SEED

.PHONY: gate-build gate-test gate-inputs gate-scenarios gate-ffi-test failed-seeds-test

# Debian's stable release with the newest C library. Its unstable release changes from day to day, so the gate refuses to use that.
STABLE_SUITE := trixie
check gate-%: export DQLITE_TEST_STABLE_ONLY := 1

gate-build: deps
	@$(CHECK) 'gate-inputs lint licences' 'test-build workspace-clippy' then go-build

gate-inputs:
	tools/fetch-c-library $(STABLE_SUITE)
	tools/fetch-c-library bookworm
	tools/scenarios --version

gate-test:
	@$(CHECK) 'failed-seeds-test server-files-test' then 'gate-ffi-test go-untimed-test' gate-scenarios

# With the option, the command that a failure prints takes the same release.
gate-scenarios: all programs package-parts
	$(BUILD_NODE)
	$(SCENARIOS) --c-suite=$(STABLE_SUITE) -m 'check and not full and not smoke and not serial'

gate-ffi-test:
	@DQLITE_TEST_VALGRIND= $(SUBMAKE) ffi-suite-test

failed-seeds-test: all
	$(BUILD_NODE)
	DQLITE_TEST_LIBRARY='$(abspath $(DIST)/$(REALNAME))' tools/failed-seeds tests/failed-seeds.txt $(CARGO) $(TEST) --tests

# Each stage builds what it needs, so that it can run alone.
FULL_STAGES := check check-all lints optimised short-soak faults sqlite go platforms builds
.PHONY: full-stages $(FULL_STAGES:%=full-%) deb-tools shipped-build shipped-library-test shipped-programs-test shipped-short-soak-test

full-stages:
	@printf '%s\n' $(FULL_STAGES)

# Ten times the seeds of a plain `make check`, and many scenarios, repay the optimisation of the library.
full-%: export DQLITE_TEST_AMOUNT ?= 100
full-%: export CARGO_PROFILE_TEST_OPT_LEVEL := 1

full-check:
	@$(SUBMAKE) check

full-check-all:
	@$(SUBMAKE) --assume-old=check check-all

full-lints:
	@$(CHECK) 'clippy doc'

full-optimised:
	@$(CHECK) deb-tools shipped-build then shipped-programs-test shipped-library-test

full-short-soak:
	@$(CHECK) shipped-build then shipped-short-soak-test

full-faults:
	@$(CHECK) test-build then 'crash-test locked-test'

full-sqlite:
	@$(CHECK) test-build then 'sqlite-symbols-test $(SHIPPED_SQLITES:%=sqlite-%-test) newest-sqlite-test'

full-go:
	@$(CHECK) test-build then '$(OLDER_GO_TESTS)'

# The portable build replaces the server in target/debug, so it comes last.
full-platforms:
	@$(CHECK) test-build then 'i386-short arm64-test musl-short macos-short freebsd-short oldest-rust-check portable-short'

full-builds:
	@$(CHECK) deb-tools test-build then '$(BUILD_TESTS)'

deb-tools:
	@tools/deps deb

SHIPPED = CARGO_INCREMENTAL=0 $(SUBMAKE) PROFILE=release

# Side by side, since link-time optimisation uses one processor. Their profiles have a lock each.
shipped-build:
	@$(SHIPPED) shared static & $(SHIPPED) programs vfs; status=$$?; wait $$! && exit $$status

shipped-library-test:
	@$(SHIPPED) --keep-going ffi-test history-test oracle-test small-cache-test

shipped-programs-test:
	@$(SHIPPED) built-programs-test

shipped-short-soak-test:
	@$(SHIPPED) short-soak-test
