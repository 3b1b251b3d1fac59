# Build and install libdqlite; `make help` lists the main targets. Tests, benchmarks and demos are in mk/check.mk,
# make soak is in mk/soak.mk, and make platforms in mk/platforms.mk.
#
# SYSTEM=macos (ARCH=arm64 or amd64) and SYSTEM=freebsd build for that system on Linux, in dist/macos-arm64 and so on.
# PLATFORM=portable builds the code of those systems for Linux, in dist/portable: for tests.
# ARCH=arm64 (i386, armhf, s390x, ppc64el) builds for that architecture, in dist/arm64: make, make install, make deb.
# PROFILE=dev (or DEBUG=1) builds fast and unoptimised, in dist/dev. PROFILE=quick optimises, and rebuilds only what changed.
# PROFILE=test takes everything from the build of the Rust tests, which has seeded bugs: never ship dist/test.
# SQLITE=bundled compiles SQLite into the library: for private builds only, since a process must have one SQLite.

PREFIX     ?= /usr/local
LIBDIR     ?= $(PREFIX)/lib
INCLUDEDIR ?= $(PREFIX)/include
DESTDIR    ?=

CARGO   ?= cargo
LD      ?= ld
AR      ?= ar
INSTALL ?= install
PKG_CONFIG ?= pkg-config

ifdef DEBUG
PROFILE ?= dev
endif
PROFILE ?= release
SQLITE  ?= system
TARGET  := $(or $(CARGO_TARGET_DIR),target)
BUILT   := $(TARGET)

# Only the command line sets it: the name is common in the environment.
PLATFORM := native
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
PROGRAMS_BUILT   := $(BUILT)/$(if $(UNOPTIMISED),debug,$(PROGRAMS_PROFILE))
BUILT            := $(BUILT)/$(if $(UNOPTIMISED),debug,$(PROFILE))

# Cargo unifies features among the selected packages, so each other selection compiles the library and many dependencies again.
# Tests select the whole workspace; a cross build tests only the library.
TEST_PACKAGES := $(if $(CROSS),-p dqlite-lib,--workspace)
# In CI the profile `test` optimises the library a little. That does not pay for the few tests of other platforms.
TEST_PROFILE := --profile $(if $(CROSS)$(PLATFORM_FEATURES),dev,test)
BUILD = --locked $(FEATURES) $(PLATFORM_FEATURES)
ifeq ($(PROFILE),test)
# An example has the features of tests.
BUILD_LIBRARY  = $(CARGO) build $(BUILD) $(TEST_PROFILE) $(TEST_PACKAGES) --example test_library
BUILD_PROGRAMS = $(CARGO) build $(BUILD) $(TEST_PROFILE) --workspace --lib --bins --examples
LIBRARY_ARCHIVE := $(BUILT)/examples/libtest_library.a
else
BUILD_LIBRARY  = $(CARGO) rustc $(BUILD) -p dqlite-lib --lib --crate-type staticlib --profile $(LIBRARY_PROFILE)
BUILD_PROGRAMS = $(CARGO) build $(BUILD) -p dqlite-node -p dqlite-loadable $(1) --profile $(PROGRAMS_PROFILE)
LIBRARY_ARCHIVE := $(BUILT)/libdqlite.a
endif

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
SOURCES  := Cargo.toml Cargo.lock build.rs $(shell find src crates/dqlite-formats crates/dqlite-os -name '*.rs' -o -name Cargo.toml)
# The links to a library in a folder.
link_names = for name in $(filter-out $(call realname,$(2)),$(call soname,$(2)) lib$(2).$(SO)); do \
	ln -sf $(call realname,$(2)) '$(1)/'$$name || exit; done

.PHONY: all help shared static vfs programs server install install-libraries install-vfs install-node install-programs uninstall deb tarballs deps book clean FORCE
.DELETE_ON_ERROR:

all: shared static vfs

define HELP
Build, into dist/. DEBUG=1 builds quickly, without optimisation.
  make deps               look for the needed tools; as root, install them with apt
  make all                the shared and the static library, and dqlite-run (the default)
  make programs           the server dqlite-node, and the loadable library libdqliteembed.so
  make wheel              the Python package
  make deb                Debian packages
  make npm                the Node.js package
  make dist               the files of a release: portable Python and Node.js packages, and the static server
  make tarballs           the source and vendor tarballs, and Debian's source package
  make static-musl        libdqlite.a for musl, and a static dqlite-node
  make book               the manual as a web site, with mdBook
  make clean              delete what was built
Install, with PREFIX, LIBDIR, INCLUDEDIR, PKGCONFIGDIR and DESTDIR as usual.
  make install            the libraries, their headers, and dqlite-run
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
  make compare-release    costs and outcomes beside the last release
  make bench              short benchmarks beside the C library
  make soak               the tests that take hours; PART=NAME for one, PART=list for the names
CONTRIBUTING.md and the heads of the files in mk/ have the others.
endef

help:
	@:$(info $(HELP))

shared: $(DIST)/$(REALNAME) $(DIST)/$(COWSQL_REALNAME)
static: $(DIST)/libdqlite.a $(DIST)/libcowsql.a
# macOS has no LD_PRELOAD: there programs load the VFS as an extension.
LAUNCHER := $(if $(filter-out macos,$(SYSTEM)),dqlite-run)
vfs: $(addprefix $(DIST)/,$(VFS) $(LAUNCHER))

# A change of PROFILE, SQLITE, ARCH, SYSTEM or PLATFORM must rebuild; this file changes when they do.
$(DIST)/.flavour: FORCE
	@mkdir -p $(DIST)
	@flavour='$(PROFILE) $(SQLITE) $(ARCH) $(SYSTEM) $(PLATFORM)'; echo "$$flavour" | cmp -s - $@ || echo "$$flavour" > $@

# One optimisation of the whole program, minutes of a release build, gives both libraries. cargo passes it on to rustc for one
# crate type per call only; with several it does not, silently.
#
# As rustc writes it, the archive shows thousands of Rust symbols and clashes with a second Rust library in one
# program. One relocatable object with everything but the API made local cures both. LLVM cannot make one
# of Mach-O files, so macOS gets rustc's archive.
$(DIST)/libdqlite.a: $(SOURCES) $(DIST)/.flavour
	@command -v $(CARGO) >/dev/null || { echo "make: cargo not found: install Rust 1.89 or newer (https://rustup.rs)" >&2; exit 1; }
	@$(CHECK_TOOLS)
	$(BUILD_LIBRARY)
ifeq ($(SYSTEM),macos)
	cp $(LIBRARY_ARCHIVE) $@
else
	@mkdir -p $(DIST)/static
	$(LD) -r -o $(DIST)/static/all.o --whole-archive $(LIBRARY_ARCHIVE)
	$(OBJCOPY) --wildcard --remove-section=.llvmbc --remove-section=.llvmcmd --keep-global-symbol='dqlite_*' \
		--keep-global-symbol=DW.ref.rust_eh_personality $(DIST)/static/all.o $(DIST)/static/dqlite.o
	rm -f $@
	$(AR) rcs $@ $(DIST)/static/dqlite.o
	rm -rf $(DIST)/static
endif

$(DIST)/$(REALNAME): $(DIST)/libdqlite.a
	$(CC) -o $@ $(LDFLAGS) $(call shared_options,dqlite) $(NO_UNLOAD) $(call whole_archive,$<) $(SQLITE_LIBS) $(PRIVATE_LIBS)
	$(call link_names,$(DIST),dqlite)

$(DIST)/libcowsql.a: src/ffi/cowsql.c include/cowsql.h include/dqlite.h $(DIST)/.flavour
	$(CC) -std=c11 -Wall -Wextra -O2 -fPIC $(CFLAGS) -Iinclude $$($(PKG_CONFIG) --cflags sqlite3) -c -o $(DIST)/cowsql.o $<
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
	@mkdir -p $(DIST)
	$(BUILD_VFS) --profile $(PROGRAMS_PROFILE) $(PLATFORM_FEATURES) -- $(ONLY_USED_LIBRARIES)
	@cmp -s $(PROGRAMS_BUILT)/$(VFS) $@ || $(INSTALL) -m 644 $(PROGRAMS_BUILT)/$(VFS) $@

# Runs from here, too.
$(DIST)/dqlite-run: crates/dqlite-vfs/dqlite-run
	@mkdir -p $(DIST)
	sed -e 's|@LIBDIR@|$(abspath $(DIST))|' $< > $@
	chmod 755 $@

install: install-libraries install-vfs

# Where cargo is not on root's path, what is in dist/ is installed as it is.
install-libraries: $(if $(shell command -v $(CARGO) 2>/dev/null),shared static)
	$(INSTALL) -d '$(DESTDIR)$(LIBDIR)' '$(DESTDIR)$(PKGCONFIGDIR)' '$(DESTDIR)$(INCLUDEDIR)'
	$(INSTALL) -m 644 $(DIST)/$(REALNAME) $(DIST)/libdqlite.a $(DIST)/$(COWSQL_REALNAME) $(DIST)/libcowsql.a '$(DESTDIR)$(LIBDIR)'
	$(call link_names,$(DESTDIR)$(LIBDIR),dqlite)
	$(call link_names,$(DESTDIR)$(LIBDIR),cowsql)
	$(call set_install_name,'$(DESTDIR)$(LIBDIR)/$(REALNAME)',$(REALNAME))
	$(call set_install_name,'$(DESTDIR)$(LIBDIR)/$(COWSQL_REALNAME)',$(COWSQL_REALNAME))
	$(call find_library_in_libdir,'$(DESTDIR)$(LIBDIR)/$(COWSQL_REALNAME)')
	$(INSTALL) -m 644 include/dqlite.h include/cowsql.h '$(DESTDIR)$(INCLUDEDIR)'
	for name in dqlite cowsql; do \
		sed -e 's|@PREFIX@|$(PREFIX)|' -e 's|@LIBDIR@|$(LIBDIR)|' -e 's|@INCLUDEDIR@|$(INCLUDEDIR)|' -e 's|@VERSION@|$(VERSION)|' \
			-e 's|@COWSQL_VERSION@|$(COWSQL_VERSION)|' -e 's|@PRIVATE_LIBS@|$(PRIVATE_LIBS)|' -e 's|@RPATH_LINK@|$(RPATH_LINK)|' \
			pkgconfig/$$name.pc.in \
			> '$(DESTDIR)$(PKGCONFIGDIR)/'$$name.pc && chmod 644 '$(DESTDIR)$(PKGCONFIGDIR)/'$$name.pc || exit 1; \
	done

install-vfs: $(if $(shell command -v $(CARGO) 2>/dev/null),vfs)
	$(INSTALL) -d '$(DESTDIR)$(LIBDIR)' '$(DESTDIR)$(PREFIX)/bin'
	$(INSTALL) -m 644 $(DIST)/$(VFS) '$(DESTDIR)$(LIBDIR)'
ifneq ($(LAUNCHER),)
	sed -e 's|@LIBDIR@|$(LIBDIR)|' crates/dqlite-vfs/dqlite-run > '$(DESTDIR)$(PREFIX)/bin/dqlite-run'
	chmod 755 '$(DESTDIR)$(PREFIX)/bin/dqlite-run'
endif

# The real cowsql has files of the same names. Ours are recognised by a text in them; links go before their target.
remove_if_it_has = for file in $(2); do if grep -qsF '$(1)' "$$file"; then rm -f "$$file" || exit; fi; done
uninstall:
	$(call remove_if_it_has,dqlite_node_create,$(foreach file,libcowsql.$(SO) $(COWSQL_SONAME) $(COWSQL_REALNAME) libcowsql.a,'$(DESTDIR)$(LIBDIR)/$(file)'))
	$(call remove_if_it_has,Requires.private: dqlite,'$(DESTDIR)$(PKGCONFIGDIR)/cowsql.pc')
	$(call remove_if_it_has,Generated by `make header`,'$(DESTDIR)$(INCLUDEDIR)/cowsql.h')
	rm -f $(foreach file,$(REALNAME) $(SONAME) libdqlite.$(SO) libdqlite.a $(VFS) $(LOADABLE),'$(DESTDIR)$(LIBDIR)/$(file)') \
		'$(DESTDIR)$(PKGCONFIGDIR)/dqlite.pc'
	rm -f '$(DESTDIR)$(PREFIX)/bin/dqlite-run' '$(DESTDIR)$(PREFIX)/bin/dqlite-node' \
		$(UNITS:%='$(DESTDIR)$(PREFIX)/lib/systemd/system/%') '$(DESTDIR)$(PREFIX)/lib/sysusers.d/dqlite-node.conf' \
		'$(DESTDIR)$(PREFIX)/lib/tmpfiles.d/dqlite-node.conf' '$(SHARE)/dqlite-node/prometheus/alerts.yml' \
		'$(SHARE)/man/man1/dqlite-node'*.1 '$(SHARE)/bash-completion/completions/dqlite-node' \
		'$(SHARE)/zsh/site-functions/_dqlite-node' '$(SHARE)/fish/vendor_completions.d/dqlite-node.fish'
	rm -f '$(DESTDIR)$(INCLUDEDIR)/dqlite.h'

# From the checkout as it is. The crates are fetched first; the build itself needs no network.
deb:
	@tools/deps deb $(filter-out $(MACHINE),$(ARCH))
	ARCH='$(ARCH)' PROFILE='$(PROFILE)' tools/package '$(DIST)/deb'

tarballs:
	tools/tarballs dist/source

# The program dqlite-node, which contains the library. install-programs takes it as it lies in dist/ where there is no cargo.
programs: server loadable
server:
	@$(CHECK_TOOLS)
	@mkdir -p $(DIST)
	$(call BUILD_PROGRAMS,--bins)
	@cmp -s $(PROGRAMS_BUILT)/dqlite-node $(DIST)/dqlite-node || $(INSTALL) -m 755 $(PROGRAMS_BUILT)/dqlite-node $(DIST)

UNITS := dqlite-node.service dqlite-node-backup.service dqlite-node-backup.timer dqlite-node-verify.service dqlite-node-verify.timer \
	dqlite-archive@.service

# The program writes its manual pages and its completions itself.
SHARE = $(DESTDIR)$(PREFIX)/share
install-node: $(if $(shell command -v $(CARGO) 2>/dev/null),server)
	$(INSTALL) -d '$(DESTDIR)$(PREFIX)/bin'
	$(INSTALL) -m 755 $(DIST)/dqlite-node '$(DESTDIR)$(PREFIX)/bin'
	$(INSTALL) -d '$(SHARE)/dqlite-node/prometheus'
	$(INSTALL) -m 644 crates/dqlite-node/prometheus/alerts.yml '$(SHARE)/dqlite-node/prometheus'
ifeq ($(SYSTEM),linux)
	$(INSTALL) -d '$(DESTDIR)$(PREFIX)/lib/systemd/system' '$(DESTDIR)$(PREFIX)/lib/sysusers.d' '$(DESTDIR)$(PREFIX)/lib/tmpfiles.d'
	$(INSTALL) -m 644 crates/dqlite-node/systemd/dqlite-node.sysusers '$(DESTDIR)$(PREFIX)/lib/sysusers.d/dqlite-node.conf'
	$(INSTALL) -m 644 crates/dqlite-node/systemd/dqlite-node.tmpfiles '$(DESTDIR)$(PREFIX)/lib/tmpfiles.d/dqlite-node.conf'
	for unit in $(UNITS); do \
		sed 's|/usr/bin/|$(PREFIX)/bin/|' crates/dqlite-node/systemd/$$unit > '$(DESTDIR)$(PREFIX)/lib/systemd/system/'$$unit || exit; done
endif
ifeq ($(CANNOT_RUN),yes)
	@echo 'No manual pages and completions: dqlite-node writes them, and cannot run on this system.' >&2
else
	$(INSTALL) -d '$(SHARE)/man/man1' '$(SHARE)/bash-completion/completions' '$(SHARE)/zsh/site-functions' '$(SHARE)/fish/vendor_completions.d'
	program='$(DQLITE_TEST_RUN) $(DIST)/dqlite-node'; \
		$$program manual '$(SHARE)/man/man1' && \
		$$program completion bash > '$(SHARE)/bash-completion/completions/dqlite-node' && \
		$$program completion zsh > '$(SHARE)/zsh/site-functions/_dqlite-node' && \
		$$program completion fish > '$(SHARE)/fish/vendor_completions.d/dqlite-node.fish'
endif

install-programs: install-node install-vfs install-loadable

deps:
	@tools/deps

book:
	@tools/book

clean:
	$(CARGO) clean
	rm -rf dist

include mk/bindings.mk
include mk/musl.mk
include mk/check.mk
include mk/soak.mk
include mk/compare.mk
include mk/platforms.mk
include mk/npm.mk
include mk/dist.mk
