# Other platforms than the one that builds. The Makefile includes this file and defines the variables.
#
#   make platforms          builds and checks all of them, without optimisation, and installs the tools for that
#   make platforms-short    a part of that: macOS, FreeBSD, i386 and the portable layer
#   make shipped-check      what CI runs after `make check`: clippy, crashes, packages, older go-dqlite, the release build, mixed
#                           clusters, operators' procedures, and short tests of other platforms and SQLites
#   make platform-NAME      one of PLATFORMS below, for example with PROFILE=dev
#   make soak-portable      `make check` and the crash tests on the portable platform layer

SYSTEMS       := macos-arm64 macos-amd64 freebsd-amd64
ARCHITECTURES := i386 armhf s390x
PLATFORMS     := $(SYSTEMS) $(ARCHITECTURES) musl portable

.PHONY: platforms platforms-short $(PLATFORMS:%=platform-%) $(SYSTEMS:%=clippy-%) i386-test soak-portable \
	system-test system-clippy portable-test

SUBMAKE = $(MAKE) --no-print-directory
# `macos-arm64` as variables.
as_system = SYSTEM=$(word 1,$(subst -, ,$(1))) ARCH=$(word 2,$(subst -, ,$(1)))
# A platform that lacks a tool fails. All tools are installed first, since apt and rustup run only once at a time.
CHECK_PLATFORMS = CI=true PROFILE=dev CARGO_INCREMENTAL=0 MAKE='$(MAKE)' tools/check
SYSTEM_TOOLS := llvm aarch64-apple-darwin x86_64-apple-darwin x86_64-unknown-freebsd

platforms:
	@tools/deps check $(SYSTEM_TOOLS) $(ARCHITECTURES) arm64 musl x86_64-unknown-linux-musl aarch64-unknown-linux-musl
	@$(CHECK_PLATFORMS) shared then '$(SYSTEMS:%=platform-%) platform-portable platform-musl' '$(ARCHITECTURES:%=platform-%)'

platforms-short:
	@tools/deps check $(SYSTEM_TOOLS) i386
	@$(CHECK_PLATFORMS) 'platform-macos-arm64 clippy-macos-amd64 clippy-freebsd-amd64' 'i386-test platform-portable'

# The first lane mostly compiles, and the others mostly wait. The programs are built without optimisation, which saves ten minutes.
.PHONY: shipped-check older-go-test shipped-library-test short-platforms-test static-test
SHIPPED = CARGO_INCREMENTAL=0 $(SUBMAKE) PROFILE=release PROGRAMS_PROFILE=dev
shipped-check:
	@$(CHECK_PLATFORMS) shared vfs then 'clippy doc short-platforms-test' \
		'package-test shipped-library-test sqlite-releases-test oracle-test newest-sqlite-test' 'crash-test locked-test older-go-test' \
		then 'interop-test operator-test'

older-go-test:
	@$(SUBMAKE) go-test GO='v2 v1 v1.20 v1.11'

shipped-library-test:
	@$(SHIPPED) ffi-test crash-test

short-platforms-test:
	@tools/deps musl $(MUSL_TARGET) && $(SUBMAKE) static-test
	@if tools/deps i686-unknown-linux-gnu; then \
		tools/deps check i386 && $(SUBMAKE) i386-test arm64-test; \
	else tools/skip 'other platforms' "missing: Rust's standard library for them"; fi

# The program of the container image, in an empty root.
static-test: static-musl
	CC='$(MUSL_CC)' tests/system/static/run '$(MUSL_DIST)' $(ARCH) symbols host empty_root

$(SYSTEMS:%=platform-%): platform-%:
	@$(SUBMAKE) $(call as_system,$*) system-test

$(SYSTEMS:%=clippy-%): clippy-%:
	@$(SUBMAKE) $(call as_system,$*) system-clippy

$(ARCHITECTURES:%=platform-%): platform-%: shared
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' tests/system/architecture $* '$(DIST)'

i386-test:
	@MAKE='$(MAKE)' tests/system/architecture i386 --short

platform-musl: musl-test

platform-portable:
	@$(SUBMAKE) PLATFORM=portable portable-test

soak-portable:
	@$(SUBMAKE) PLATFORM=portable check
	@$(SUBMAKE) PLATFORM=portable PROFILE=dev crash-test locked-test older-go-test

# The next ones take SYSTEM, ARCH and PLATFORM as any build does. The tests themselves compile for Linux only.
system-clippy:
	$(CARGO) clippy --locked $(PLATFORM_FEATURES) -p dqlite -- -D warnings
	$(PROGRAM_CARGO) clippy --locked $(PLATFORM_FEATURES) $(PROGRAM_CRATES) -- -D warnings
	$(VFS_CARGO) clippy --locked $(PLATFORM_FEATURES) -- -D warnings

system-test: system-clippy all programs
	MAKE='$(MAKE)' tests/system/other-system $(SYSTEM) '$(CROSS)'

# Each function of the platform modules, then nodes that use them: with TLS, a backup, and through `@NAME`.
portable-test: system-clippy all
	$(CARGO) $(TEST) -p dqlite --lib -- platform:: disk:: runtime::net runtime::peers runtime::snapshot::send vfs::tests::temporary
	DQLITE_TEST_VALGRIND= DQLITE_TEST_ONLY=bind ffi-tests/run
	$(PROGRAM_CARGO) $(TEST) $(PROGRAM_CRATES) --lib -- platform:: transport::
	$(PROGRAM_CARGO) $(TEST) $(PROGRAM_CRATES) --test tls
	$(VFS_CARGO) $(TEST)
