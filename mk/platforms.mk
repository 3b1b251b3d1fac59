# Other platforms than the one that builds. The Makefile includes this file and defines the variables.
#
#   make platforms          builds and checks all of them, without optimisation, and installs the tools for that
#   make platforms-short    a part of that: macOS, FreeBSD, i386 and the portable layer
#   make shipped-check      what CI runs after `make check-all`: clippy, crashes, packages, the optimised builds, large databases,
#                           mixed clusters, LXD, operators' procedures, and the rotating checks that the seed chooses
#   make rotating-check     all rotating checks: short tests of other platforms, the oldest compiler, other SQLites, go-dqlites and builds
#   make platform-NAME      one of PLATFORMS below, for example with PROFILE=dev
#   make soak-portable      `make check-all` and the crash tests on the portable platform layer

SYSTEMS       := macos-arm64 macos-amd64 freebsd-amd64
ARCHITECTURES := i386 armhf s390x
PLATFORMS     := $(SYSTEMS) $(ARCHITECTURES) musl portable

.PHONY: platforms platforms-short $(PLATFORMS:%=platform-%) $(SYSTEMS:%=clippy-%) i386-test soak-portable \
	system-test system-clippy portable-test portable-run

SUBMAKE = $(MAKE) --no-print-directory
# `macos-arm64` as variables.
as_system = SYSTEM=$(word 1,$(subst -, ,$(1))) ARCH=$(word 2,$(subst -, ,$(1)))
# A platform that lacks a tool fails. All tools are installed first, since apt and rustup run only once at a time.
CHECK_PLATFORMS = CI=true PROFILE=dev CARGO_INCREMENTAL=0 MAKE='$(MAKE)' DQLITE_TEST_SEED=$(SEED) tools/check $@
SYSTEM_TOOLS := llvm aarch64-apple-darwin x86_64-apple-darwin x86_64-unknown-freebsd

# Like CI, the long targets run the Rust tests in full.
platforms platforms-short shipped-check rotating-check soak-portable soak-sqlite soak-arm64: export DQLITE_TEST_AMOUNT ?= 100

platforms:
	@tools/deps check $(SYSTEM_TOOLS) $(ARCHITECTURES) arm64 musl x86_64-unknown-linux-musl aarch64-unknown-linux-musl
	@$(CHECK_PLATFORMS) shared then '$(SYSTEMS:%=platform-%) platform-portable platform-musl' '$(ARCHITECTURES:%=platform-%)'

platforms-short:
	@tools/deps check $(SYSTEM_TOOLS) i386
	@$(CHECK_PLATFORMS) 'platform-macos-arm64 clippy-macos-amd64 clippy-freebsd-amd64' 'i386-test platform-portable'

# Most of these need a build of their own, so CI runs one of each list. The lengths have no common factor, so all combinations occur.
# The portable build replaces the server in target/debug, so it comes last in the only lane that uses that server.
OLDER_GO           := v2 v1 v1.20 v1.11
ROTATING_GO        := $(OLDER_GO:%=go-%-test)
ROTATING_SQLITES   := $(SHIPPED_SQLITES:%=sqlite-%-test) newest-sqlite-test
ROTATING_PLATFORMS := i386-short arm64-test musl-short macos-short freebsd-short oldest-rust-check portable-short
by_seed = $(word $(shell echo $$(($(SEED) % $(words $(1)) + 1))),$(1))

# One lane compiles, two test the optimised build, and one the build with assertions. Markers select the scenarios.
.PHONY: shipped-check rotating-check older-go-test older-go-turn shipped-build shipped-library-test shipped-programs-test \
	other-systems-check short-platforms-test platform-tools shipped-slice-test $(ROTATING_GO) $(ROTATING_PLATFORMS)
SHIPPED = CARGO_INCREMENTAL=0 $(SUBMAKE) PROFILE=release
LANE_portability = 'clippy doc $(filter-out portable-short,$(call by_seed,$(ROTATING_PLATFORMS))) $(call by_seed,$(ROTATING_BUILDS))'
LANE_optimised   = 'shipped-programs-test shipped-slice-test' shipped-library-test
LANE_faults      = 'crash-test $(call by_seed,$(ROTATING_GO)) locked-test sqlite-symbols-test $(call by_seed,$(ROTATING_SQLITES)) \
	$(filter portable-short,$(call by_seed,$(ROTATING_PLATFORMS)))'
# Only the command line sets it.
LANES := portability optimised faults
shipped-check:
	@CI=true CARGO_INCREMENTAL=0 $(CHECK) platform-tools $(if $(filter faults,$(LANES)),all) \
		$(if $(filter optimised,$(LANES)),shipped-build) then $(foreach lane,$(LANES),$(LANE_$(lane)))

rotating-check:
	@CI=true $(CHECK) 'platform-tools all' then '$(ROTATING_SQLITES) $(ROTATING_PLATFORMS)' '$(ROTATING_GO)' then '$(ROTATING_BUILDS)'

# apt runs only once at a time, so the tools of the other lanes are installed before the first needs its own.
platform-tools:
	@tools/deps check deb

$(ROTATING_GO): go-%-test:
	@$(SUBMAKE) go-test GO=$*

older-go-test: $(ROTATING_GO)
older-go-turn:
	@$(SUBMAKE) $(call by_seed,$(ROTATING_GO))

# Side by side, since link-time optimisation uses one processor. Their profiles have a lock each.
shipped-build:
	@$(SHIPPED) shared static & $(SHIPPED) programs vfs; status=$$?; wait $$! && exit $$status

shipped-library-test:
	@$(SHIPPED) --keep-going ffi-test history-test oracle-test small-cache-test

shipped-programs-test:
	@$(SHIPPED) built-programs-test

shipped-slice-test:
	@$(SHIPPED) slice-test

# The checks of macOS and FreeBSD lint the same code.
portable-short:
	@$(SUBMAKE) PLATFORM=portable PROFILE=test portable-run

# The oldest compiler that Cargo.toml allows. Nothing is linked, so the C code of dependencies needs no optimisation.
OLDEST_RUST := $(shell sed -n 's/^rust-version = "\(.*\)"/\1.0/p' Cargo.toml)
OLDEST_CHECK = CFLAGS=-O0 rustup run $(OLDEST_RUST) cargo check --locked --target-dir '$(abspath $(TARGET))/oldest-rust'
oldest-rust-check:
	@if rustup run $(OLDEST_RUST) true 2>/dev/null || rustup toolchain install $(OLDEST_RUST) --profile minimal --no-self-update; then \
		$(OLDEST_CHECK) --workspace; \
	else tools/skip 'the oldest compiler' 'missing: Rust $(OLDEST_RUST), which rustup cannot fetch'; fi

# Runs a command if rustup has the standard library for a target.
with_target = if tools/deps $(1); then $(2); else tools/skip 'other platforms' "missing: Rust's standard library for $(1)"; fi

macos-short:
	@$(call with_target,aarch64-apple-darwin,$(SUBMAKE) clippy-macos-arm64)

freebsd-short:
	@$(call with_target,x86_64-unknown-freebsd,$(SUBMAKE) clippy-freebsd-amd64)

i386-short:
	@$(call with_target,i686-unknown-linux-gnu,tools/deps i386 && $(SUBMAKE) i386-test)

musl-short:
	@tools/deps musl $(MUSL_TARGET) && $(SUBMAKE) PROFILE=dev static-musl
	$(SCENARIOS) tests/system/static -m shipped

other-systems-check: macos-short freebsd-short
short-platforms-test: i386-short arm64-test

$(SYSTEMS:%=platform-%): platform-%:
	@$(SUBMAKE) $(call as_system,$*) system-test

$(SYSTEMS:%=clippy-%): clippy-%:
	@$(SUBMAKE) $(call as_system,$*) system-clippy

# Cargo locks target/debug for a cross build too. With a folder of their own, these do not wait for the other lane of `make platforms`.
$(ARCHITECTURES:%=platform-%): platform-%: shared
	@CARGO_TARGET_DIR='$(abspath $(TARGET))/architectures' MAKE='$(MAKE)' PROFILE='$(PROFILE)' tests/system/architecture $* '$(DIST)'

i386-test:
	@MAKE='$(MAKE)' tests/system/architecture i386 --short

platform-musl: musl-test

platform-portable:
	@$(SUBMAKE) PLATFORM=portable PROFILE=test portable-test

soak-portable:
	@$(SUBMAKE) PLATFORM=portable check-all
	@$(SUBMAKE) PLATFORM=portable PROFILE=test crash-test locked-test older-go-test

# The next ones take SYSTEM, ARCH and PLATFORM as any build does. The tests themselves compile for Linux only.
system-clippy:
	$(CARGO) clippy --locked $(PLATFORM_FEATURES) --workspace -- -D warnings

system-test: system-clippy all programs
	MAKE='$(MAKE)' tests/system/other-system $(SYSTEM) '$(CROSS)'

portable-test: system-clippy portable-run

# Each function of the platform modules, then nodes that use them: with TLS, a backup, and through `@NAME`. `session::` is meant
# for the VFS, but also matches a module of the library without system calls, whose two slow tests are skipped.
portable-run: all
	$(FILTERED_TEST) --lib -- platform:: disk:: runtime::net runtime::peers runtime::snapshot::send vfs::tests::temporary \
		transport:: session:: file:: preload:: --skip session::tests::streams --skip a_statement_beyond_the_limit
	DQLITE_TEST_VALGRIND= DQLITE_TEST_ONLY=bind ffi-tests/run
	$(FILTERED_TEST) --test program -- tls::
