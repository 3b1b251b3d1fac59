# Other platforms than the one that builds. The Makefile includes this file and defines the variables.
#
#   make platforms          builds and checks all of them, without optimisation, and installs the tools for that
#   make platforms-short    a part of that: macOS, FreeBSD, i386 and the portable layer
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

# The long targets run the Rust tests in full.
platforms platforms-short soak-portable soak-sqlite soak-arm64: export DQLITE_TEST_AMOUNT ?= 100

platforms:
	@tools/deps check $(SYSTEM_TOOLS) $(ARCHITECTURES) arm64 musl x86_64-unknown-linux-musl aarch64-unknown-linux-musl
	@$(CHECK_PLATFORMS) shared then '$(SYSTEMS:%=platform-%) platform-portable platform-musl' '$(ARCHITECTURES:%=platform-%)'

platforms-short:
	@tools/deps check $(SYSTEM_TOOLS) i386
	@$(CHECK_PLATFORMS) 'platform-macos-arm64 clippy-macos-amd64 clippy-freebsd-amd64' 'i386-test platform-portable'

OLDER_GO_TESTS := $(patsubst %,go-%-test,v2 v1 v1.20 v1.11)
.PHONY: older-go-test $(OLDER_GO_TESTS) i386-short musl-short macos-short freebsd-short portable-short oldest-rust-check

older-go-test: $(OLDER_GO_TESTS)
$(OLDER_GO_TESTS): go-%-test:
	@$(SUBMAKE) go-test GO=$*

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
