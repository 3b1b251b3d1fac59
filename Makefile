# Builds libdqlite; `make help` lists the main targets. Installation is in mk/install.mk; tests, benchmarks and demos are in mk/check.mk,
# make soak is in mk/soak.mk, make platforms in mk/platforms.mk, and the parts of .ci/run in mk/ci.mk.
#
# SYSTEM=macos (ARCH=arm64 or amd64) and SYSTEM=freebsd build for that system on Linux, in dist/macos-arm64 and so on.
# PLATFORM=portable builds the code of those systems for Linux, in dist/portable: for tests.
# ARCH=arm64 (i386, armhf, s390x, ppc64el) builds for that architecture, in dist/arm64: make, make install, make deb.
# PROFILE=dev (or DEBUG=1) builds fast and unoptimised, in dist/dev. PROFILE=quick optimises, and rebuilds only what changed.
# PROFILE=test takes everything from the build of the Rust tests, which has seeded bugs: never ship dist/test.
# SQLITE=bundled compiles SQLite into the library: for private builds only, since a process must have one SQLite.

include mk/settings.mk

ifeq ($(PLATFORM),portable)
PLATFORM_FEATURES := --features portable
DIST ?= dist/portable$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
else ifneq ($(PLATFORM),native)
$(error PLATFORM: expected native or portable, found '$(PLATFORM)')
endif

include mk/system.mk
DIST  ?= dist$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
LIBRARY_PROFILE  := $(patsubst test,dev,$(PROFILE))
PROGRAMS_PROFILE := $(patsubst release,program,$(LIBRARY_PROFILE))
UNOPTIMISED      := $(filter dev test,$(PROFILE))
# Intermediate files, among them copies of Cargo's archives.
WORK := $(DIST)/.build

# Cargo unifies features among the selected packages, so each other selection compiles the library and many dependencies again.
# Tests select the whole workspace; a cross build tests only the library.
TEST_PACKAGES := $(if $(CROSS),-p dqlite-lib,--workspace)
# In `.ci/run full` the profile `test` optimises the library a little. That does not pay for the few tests of other platforms.
TEST_PROFILE := --profile $(if $(CROSS)$(PLATFORM_FEATURES),dev,test)
REPORT_FILES := --message-format=json-render-diagnostics
BUILD = --locked $(REPORT_FILES) $(FEATURES) $(PLATFORM_FEATURES)
ONLY_LIBRARY = -p dqlite-lib --features unwind --lib --crate-type staticlib --profile $(LIBRARY_PROFILE)
ifeq ($(PROFILE),test)
# An example has the features of tests.
BUILD_LIBRARY  = $(CARGO) build $(BUILD) $(TEST_PROFILE) $(TEST_PACKAGES) --example test_library
BUILD_PROGRAMS = $(CARGO) build $(BUILD) $(TEST_PROFILE) --workspace --lib --bins --examples
LIBRARY_ARCHIVE := libtest_library.a
else
BUILD_LIBRARY  = $(CARGO) rustc $(BUILD) $(ONLY_LIBRARY)
BUILD_PROGRAMS = $(CARGO) build $(BUILD) -p dqlite-node -p dqlite-loadable $(1) --profile $(PROGRAMS_PROFILE)
LIBRARY_ARCHIVE := libdqlite.a
endif

TOOLCHAIN := $(filter +%,$(CARGO))
COMPILER  := $(or $(RUSTC),rustc $(TOOLCHAIN))
HOST_TARGET = $(shell $(COMPILER) -vV 2>/dev/null | sed -n 's/^host: //p')
RUST_TARGET = $(or $(CARGO_BUILD_TARGET),$(HOST_TARGET))
# rustup's targets for musl link statically by default, and can then neither make nor use a shared library. The caller's flags win.
FLAGS_VARIABLE := $(if $(filter undefined,$(origin RUSTFLAGS)),CARGO_BUILD_RUSTFLAGS,RUSTFLAGS)
LINK_DYNAMICALLY = $(if $(findstring -musl,$(RUST_TARGET)),$(if $(findstring crt-static,$($(FLAGS_VARIABLE))),,\
	$(FLAGS_VARIABLE)="$$$(FLAGS_VARIABLE) -C target-feature=-crt-static"))

# NAME, COMMAND: the recipe of a copy of Cargo's file. It always runs, since only Cargo knows what is stale.
define from_cargo
@command -v $(firstword $(CARGO)) >/dev/null || { echo "make: cargo not found: install Rust 1.100 or newer (https://rustup.rs)" >&2; exit 1; }
tools/cargo-file $(1) $@ $(LINK_DYNAMICALLY) $(2)
endef

SQLITE_LIBS = $(shell $(if $(CROSS),PKG_CONFIG_LIBDIR=$(PKG_CONFIG_LIBDIR)) $(PKG_CONFIG) --libs sqlite3)
ifeq ($(SQLITE),bundled)
FEATURES := --features bundled
SQLITE_LIBS :=
else ifneq ($(SQLITE),system)
$(error SQLITE: expected system or bundled, found '$(SQLITE)')
endif

VERSION  := $(shell tools/version c-api)
SONAME   := $(call soname,dqlite)
REALNAME := $(call realname,dqlite)
VFS      := libdqlitevfs.$(SO)
# The same library under the names of cowsql, the fork of release 1.15 that Incus uses.
COWSQL_VERSION  := 1.15.9
COWSQL_SONAME   := $(call soname,cowsql)
COWSQL_REALNAME := $(call realname,cowsql)
# The links to a library in a folder.
link_names = for name in $(filter-out $(call realname,$(2)),$(call soname,$(2)) lib$(2).$(SO)); do \
	ln -sf $(call realname,$(2)) $(call quote,$(1))/$$name || exit; done
# TEXT, VALUE: an option of sed that replaces the one with the other.
fill = -e $(call quote,s|$(1)|$(subst |,\|,$(subst &,\&,$(subst \,\\,$(2))))|)
# LIBDIR, FILE
write_launcher = sed $(call fill,@LIBDIR@,$(call quote,$(1))) crates/dqlite-vfs/dqlite-run > $(2) && chmod 755 $(2)
# The recipe of a file that changes only when this text does.
remember = mkdir -p $(@D) && text=$(call quote,$(1)) && { printf '%s\n' "$$text" | cmp -s - $@ || printf '%s\n' "$$text" > $@; }

# An installation takes an explicit build as it is, unless it asks for other CHOICES: see tools/is-built.
CHOICES := $(PROFILE) $(SQLITE) $(SYSTEM) $(PLATFORM) $(CARGO_BUILD_TARGET) $(TOOLCHAIN) \
	$(foreach name,RUSTC RUSTUP_TOOLCHAIN RUSTFLAGS,$(if $(strip $($(name))),$(name)=$(subst $(space),+,$(strip $($(name))))))
# The processor and the C library must both match.
THIS_MACHINE = $(if $(and $(CARGO_BUILD_TARGET),$(filter-out $(HOST_TARGET) $(shell uname -m)-%-$(lastword $(subst -, ,$(HOST_TARGET))),$(CARGO_BUILD_TARGET))),,this-machine)
MARK_BUILT = mkdir -p $(WORK) && printf '%s\n' "$$($(COMPILER) -V 2>/dev/null)" $(if $(INSTALL_ONLY),implicit) \
	$(foreach choice,$(CHOICES) $(THIS_MACHINE),$(call quote,$(choice))) > $(WORK)/$@.built

.PHONY: all help shared static vfs programs server deb rpm tarballs deps book clean FORCE
.DELETE_ON_ERROR:

all: shared static vfs

define HELP
Build, into dist/. DEBUG=1 builds quickly, without optimisation.
  make deps               look for the needed tools; as root, install them with apt
  make all                the shared and the static library, and dqlite-run (the default)
  make programs           the server dqlite-node, and the loadable library libdqliteembed.so
  make wheel              the Python package
  make deb                Debian packages
  make rpm                RPM packages
  make npm                the Node.js package
  make dist               the files of a release: portable Python and Node.js packages, and the static server
  make tarballs           the source and vendor tarballs, and Debian's source package
  make static-musl        libdqlite.a for musl, and a static dqlite-node
  make book               the manual as a web site, with mdBook
  make clean              delete what was built
Install, with PREFIX, LIBDIR, INCLUDEDIR, PKGCONFIGDIR and DESTDIR as usual.
  make install            the libraries, their headers, and dqlite-run
  make install-strip      the same without debugging symbols
  make install-programs   dqlite-node, dqlite-run and the loadable library
  make uninstall          remove what these installed
Try and test.
  make demo               three nodes, with the leader killed under load
  make check              the Rust tests, and one end-to-end test of each product
  make check-all          those, the system tests, go-dqlite's suite, valgrind and the linters
  make scenarios          system tests on real nodes; ONLY=EXPRESSION for some
  make simulate           the simulations on new seeds, for MINUTES=30
  make clippy             the lints of all crates
  make header             write the C headers anew from src/ffi
  make reference          write docs/reference anew from the code
  make builds             every documented way to build and install; ONLY=EXPRESSION for some
  make compare-release    compare resource use and behaviour with the last release
  make bench              short benchmarks beside the C library
  make soak               the tests that take hours; PART=NAME for one, PART=list for the names
CONTRIBUTING.md and the heads of the files in mk/ have the others.
endef

help:
	@:$(info $(HELP))

shared: $(DIST)/$(REALNAME) $(DIST)/$(COWSQL_REALNAME)
	@$(MARK_BUILT)
static: $(DIST)/libdqlite.a $(DIST)/libcowsql.a
# macOS has no LD_PRELOAD: there programs load the VFS as an extension.
LAUNCHER := $(if $(filter-out macos,$(SYSTEM)),dqlite-run)
vfs: $(addprefix $(DIST)/,$(VFS) $(LAUNCHER))
	@$(MARK_BUILT)

# What make's own steps depend on, besides their files.
$(DIST)/.flavour: FORCE
	@$(call remember,$(PROFILE) $(SQLITE) $(SYSTEM) $(CC) $(shell LC_ALL=C $(CC) --version 2>&1 | sed 1q) $(CPPFLAGS) $(CFLAGS) $(LDFLAGS) $(LD) $(OBJCOPY))

# One optimisation of the whole program, minutes of a release build, gives both libraries.
$(WORK)/libdqlite.a: FORCE
	@$(CHECK_TOOLS)
	$(call from_cargo,$(LIBRARY_ARCHIVE),$(BUILD_LIBRARY))

# As rustc writes it, the archive shows thousands of Rust symbols and clashes with a second Rust library in one
# program. One relocatable object with everything but the API made local cures both. LLVM cannot make one
# of Mach-O files, so macOS gets rustc's archive. Merging objects invalidates LLVM's own sections.
KEEP_ONLY_API := --wildcard $(addprefix --remove-section=,.llvmbc .llvmcmd .llvm_addrsig) --keep-global-symbol='dqlite_*'
$(DIST)/libdqlite.a: $(WORK)/libdqlite.a $(DIST)/.flavour
ifeq ($(SYSTEM),macos)
	cp $< $@
else
	@mkdir -p $(DIST)/static
	$(LD) -r -o $(DIST)/static/all.o --whole-archive $<
	$(OBJCOPY) $(KEEP_ONLY_API) --keep-global-symbol=DW.ref.rust_eh_personality $(DIST)/static/all.o $(DIST)/static/dqlite.o
	rm -f $@
	$(AR) rcs $@ $(DIST)/static/dqlite.o
	rm -rf $(DIST)/static
endif

$(DIST)/$(REALNAME): $(DIST)/libdqlite.a
	$(CC) -o $@ $(LDFLAGS) $(call shared_options,dqlite) $(NO_UNLOAD) $(call whole_archive,$<) $(SQLITE_LIBS) $(PRIVATE_LIBS)
	$(call link_names,$(DIST),dqlite)

$(DIST)/libcowsql.a: src/ffi/cowsql.c include/cowsql.h include/dqlite.h $(DIST)/.flavour
	$(CC) -std=c11 -Wall -Wextra -O2 -fPIC -Iinclude $(CPPFLAGS) $(CFLAGS) $$($(PKG_CONFIG) --cflags sqlite3) -c -o $(DIST)/cowsql.o $<
	rm -f $@
	$(AR) rcs $@ $(DIST)/cowsql.o
	rm -f $(DIST)/cowsql.o

# It loads libdqlite.so.0: one engine for a process that has both.
$(DIST)/$(COWSQL_REALNAME): $(DIST)/libcowsql.a $(DIST)/$(REALNAME)
	$(CC) -o $@ $(LDFLAGS) $(call shared_options,cowsql) $(call whole_archive,$<) $(DIST)/$(REALNAME)
	$(call link_names,$(DIST),cowsql)

# With it programs that use SQLite run on a cluster. It needs none of the libraries above, and no libsqlite3: see its manifest.
BUILD_VFS = $(CARGO) rustc --locked -p dqlitevfs --lib --crate-type cdylib
$(DIST)/$(VFS): FORCE
	$(call from_cargo,$(VFS),$(BUILD_VFS) $(REPORT_FILES) --profile $(PROGRAMS_PROFILE) $(PLATFORM_FEATURES) -- $(ONLY_USED_LIBRARIES))

# Runs from here, too.
$(DIST)/dqlite-run: crates/dqlite-vfs/dqlite-run
	@mkdir -p $(DIST)
	$(call write_launcher,$(abspath $(DIST)),$@)

# From the checkout as it is. The crates are fetched first; the build itself needs no network.
deb:
	@tools/deps deb $(filter-out $(MACHINE),$(ARCH))
	ARCH='$(ARCH)' PROFILE='$(PROFILE)' tools/package '$(DIST)/deb'

rpm:
	PROFILE='$(PROFILE)' tools/rpm-package '$(DIST)/rpm' $(if $(filter $(NO),$(COWSQL)),--without cowsql)

tarballs:
	tools/tarballs dist/source

# The program dqlite-node, which contains the library.
programs: server loadable
server: $(DIST)/dqlite-node
	@$(MARK_BUILT)

$(DIST)/dqlite-node: FORCE
	@$(CHECK_TOOLS)
	$(call from_cargo,dqlite-node,$(call BUILD_PROGRAMS,--bins))

deps:
	@tools/deps

book:
	@tools/book

clean:
	$(CARGO) clean
	rm -rf dist

include mk/bindings.mk
include mk/install.mk
include mk/musl.mk
include mk/check.mk
include mk/soak.mk
include mk/compare.mk
include mk/builds.mk
include mk/platforms.mk
include mk/npm.mk
include mk/dist.mk
include mk/ci.mk
