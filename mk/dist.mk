# The files of a release. The Makefile includes this file after mk/bindings.mk and mk/musl.mk.
#
#   make dist               in dist/release: wheel, source distribution, npm package, static server and checksums; ARCH=arm64 adds its own
#   make soak PART=dist     as root: installs them on the oldest glibc, builds with pip from source, and builds the packaged crates

.PHONY: dist dist-programs dist-server soak-dist

# That of Debian 10 and RHEL 8, and the oldest that Node.js 26 supports.
DIST_GLIBC   := 2.28
DIST_RELEASE := dist$(if $(filter-out release,$(PROFILE)),/$(PROFILE))/release
# Apart from other builds, which have the same Rust targets with other compilers.
DIST_TARGET  := $(abspath $(TARGET))/release-files
DIST_PARTS   := $(DIST_TARGET)/parts/$(ARCH)/$(PROFILE)
DIST_OPTIONS := --no-print-directory ARCH=$(ARCH) PROFILE=$(PROFILE) CARGO_TARGET_DIR='$(DIST_TARGET)' DIST='$(DIST_PARTS)'

dist:
	@[ $(PROFILE) != test ] || { echo 'make dist: PROFILE=test has seeded bugs; PROFILE=dev builds without optimisation' >&2; exit 1; }
	@[ '$(SQLITE) $(PLATFORM)' = 'system native' ] || { echo 'make dist: leave out SQLITE and PLATFORM; the files always contain SQLite' >&2; exit 1; }
	@tools/deps dist $(if $(CROSS),,musl) $(MUSL_TARGET)
	$(MAKE) $(DIST_OPTIONS) OLD_GLIBC=$(DIST_GLIBC) dist-programs
	$(MAKE) $(DIST_OPTIONS) dist-server
	tools/release-files $(ARCH) $(DIST_GLIBC) '$(DIST_PARTS)' '$(DIST_RELEASE)'

ifneq ($(OLD_GLIBC),)
# dqlite-node gets the SQLite of the loadable library, as the only one that the linker finds.
export SQLITE3_NO_PKG_CONFIG := 1
export SQLITE3_STATIC := 1
export SQLITE3_LIB_DIR := $(abspath $(LOADABLE_SQLITE))
$(DIST)/dqlite-node $(LOADABLE_ARCHIVE): | $(LOADABLE_SQLITE)/libsqlite3.a

# Cargo does not watch the archive, but builds a crate again if it is missing.
$(LOADABLE_SQLITE)/libsqlite3.a: $(LOADABLE_SQLITE)/sqlite3.o
	rm -f $@ '$(TARGET)'/$(CARGO_BUILD_TARGET)/*/build/libsqlite3-sys/*/out/liblibsqlite3_sys-*
	$(AR) rcs $@ $<

# The static server needs musl's licence, which Rust's copy of musl lacks.
dist-programs: programs package-parts
	$(INSTALL) -D -m 644 $(CROSS)/../zig/lib/libc/musl/COPYRIGHT $(MUSL_DIST)/musl.txt
endif

dist-server: $(MUSL_DIST)/dqlite-node
	debian/notices $(MUSL_TARGET) crates/dqlite-node > $(MUSL_DIST)/crates.txt

soak-dist: dist
	$(SCENARIOS) tests/system/packages/test_release_files.py --release-files='$(DIST_RELEASE)' --numprocesses=0
	$(CARGO) package --locked --workspace --allow-dirty
