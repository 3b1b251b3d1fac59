# Build, install and check libdqlite.
#
#   make                    the shared and the static library, and dqlite-run, which runs any program that uses SQLite on a cluster; in dist/
#   make install            PREFIX, LIBDIR, INCLUDEDIR and DESTDIR as usual; make install-libraries leaves out dqlite-run
#   make deb                Debian packages, in dist/deb: docs/install.md
#   make install-programs   dqlite-run, and dqlite-node: a cluster without writing a program
#   make check              everything that has to pass before a change goes in; ends with each part's result and time
#   make test               of it the Rust tests; newest-sqlite-test, ffi-test, install-test, package-test, program-test, go-test,
#                           crash-test, interop-test are the rest
#   make large-test         databases that are larger than memory: ten minutes
#   make header             write dqlite.h and cowsql.h in include/ anew from src/ffi and cbindgen.toml
#   make demo               three nodes, clients, the leader killed again and again: to look at
#   make demo-programs      the same under a Python program and the sqlite3 shell, which know SQLite alone
#   make failover           how long clients wait for another leader, in 1,000 tries, and 1,000 restarts: an hour
#   make soak               what takes hours: mixed clusters and Debian's programs in every assignment, go-dqlite's suites in full and with
#                           the race detector, histories of clusters under faults, random sessions beside the C library; in parts: soak-programs,
#                           soak-incus, soak-go, soak-race, soak-cluster (ROWS=4 for some of its rows), soak-histories (EPISODES=240), soak-sessions,
#                           soak-packages, soak-arm64, soak-vfs, soak-large
#   make bench              benchmarks beside the packaged C library, and of programs that use SQLite, in short; BENCH=, CLUSTER_BENCH= and
#                           PROGRAMS_BENCH= for all of it (benches/compare --help, benches/cluster --help, benches/programs --help)
#   make deps               look for the tools that are needed; install what is missing where apt and root allow
#
# ARCH=arm64 builds for that architecture, in dist/arm64: make, make install, make deb.
# PROFILE=dev (or DEBUG=1) builds fast and unoptimised, in dist/dev.  SQLITE=bundled compiles SQLite into the
# library: for private builds only, since a process must have one SQLite.

PREFIX     ?= /usr/local
LIBDIR     ?= $(PREFIX)/lib
INCLUDEDIR ?= $(PREFIX)/include
DESTDIR    ?=

CARGO   ?= cargo
LD      ?= ld
AR      ?= ar
OBJCOPY ?= objcopy
INSTALL ?= install
PKG_CONFIG ?= pkg-config

ifdef DEBUG
PROFILE ?= dev
endif
PROFILE ?= release
SQLITE  ?= system
TARGET  := $(or $(CARGO_TARGET_DIR),target)
BUILT   := $(TARGET)

MACHINE := $(patsubst aarch64,arm64,$(patsubst x86_64,amd64,$(shell uname -m)))
ARCH    ?= $(MACHINE)
ifneq ($(ARCH),$(MACHINE))
ifneq ($(ARCH),arm64)
$(error ARCH: expected $(MACHINE), which this machine is, or arm64, found '$(ARCH)')
endif
# Debian's cross compiler, Rust's standard library for the target, and SQLite from the target's own packages.
CROSS := $(shell tools/cross $(ARCH))
ifeq ($(CROSS),)
$(error ARCH=$(ARCH): something that this needs is missing, see above)
endif
CC      := aarch64-linux-gnu-gcc
LD      := aarch64-linux-gnu-ld
AR      := aarch64-linux-gnu-ar
OBJCOPY := aarch64-linux-gnu-objcopy
BUILT   := $(BUILT)/aarch64-unknown-linux-gnu
DIST    ?= dist/$(ARCH)$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
export CARGO_BUILD_TARGET := aarch64-unknown-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER := $(CC)
# How ffi-tests/run and cargo start programs.
export CC
export DQLITE_TEST_RUN := qemu-aarch64-static -L $(CROSS)/root
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER := $(DQLITE_TEST_RUN)
export PKG_CONFIG_LIBDIR := $(CROSS)/link/pkgconfig
# For libsqlite3-sys, which leaves pkg-config aside where SQLite is older than 3.45.3.
export SQLITE3_LIB_DIR := $(CROSS)/link/lib
endif
DIST  ?= dist$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
BUILT := $(BUILT)/$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))

# The workspaces of dqlite-node and of libdqlitevfs.so share what they have built: both have TLS.
PROGRAMS_TARGET := dqlite-node/target
PROGRAMS_BUILT  := $(PROGRAMS_TARGET)/$(if $(CROSS),$(CARGO_BUILD_TARGET)/)$(if $(filter dev,$(PROFILE)),debug,$(PROFILE))

SQLITE_LIBS = $(shell $(if $(CROSS),PKG_CONFIG_LIBDIR=$(PKG_CONFIG_LIBDIR)) $(PKG_CONFIG) --libs sqlite3)
ifeq ($(SQLITE),bundled)
FEATURES := --features bundled
SQLITE_LIBS :=
else ifneq ($(SQLITE),system)
$(error SQLITE: expected system or bundled, found '$(SQLITE)')
endif

VERSION  := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
SONAME   := libdqlite.so.0
REALNAME := libdqlite.so.0.0.1
# The same library under the names of cowsql, the fork of release 1.15 that Incus uses.
COWSQL_VERSION  := 1.15.9
COWSQL_SONAME   := libcowsql.so.0
COWSQL_REALNAME := libcowsql.so.0.0.1
SOURCES  := Cargo.toml Cargo.lock build.rs $(shell find src -name '*.rs')
# What a program linked with the static library needs besides SQLite; `rustc --print native-static-libs` tells. The library that
# unwinds is left to the compiler, which takes -lgcc_s or, in a static program, -lgcc_eh.
PRIVATE_LIBS := -lutil -lrt -lpthread -lm -ldl -lc

.PHONY: all shared static vfs install install-libraries install-vfs uninstall header check fmt clippy doc deny test newest-sqlite-test ffi-test install-test package-test program-test go-test \
	crash-test interop-test format-test message-test arm64-test deb soak soak-programs soak-incus soak-go soak-race soak-cluster soak-histories soak-sessions soak-packages soak-arm64 soak-vfs programs program-crates install-node install-programs \
	large-test soak-large bench failover demo demo-programs deps clean FORCE
.DELETE_ON_ERROR:

all: shared static vfs

shared: $(DIST)/$(REALNAME) $(DIST)/$(COWSQL_REALNAME)
static: $(DIST)/libdqlite.a $(DIST)/libcowsql.a
vfs: $(DIST)/libdqlitevfs.so $(DIST)/dqlite-run

# A change of PROFILE, SQLITE or ARCH must rebuild; this file changes when they do.
$(DIST)/.flavour: FORCE
	@mkdir -p $(DIST)
	@echo '$(PROFILE) $(SQLITE) $(ARCH)' | cmp -s - $@ || echo '$(PROFILE) $(SQLITE) $(ARCH)' > $@

# One optimisation of the whole program, minutes of a release build, gives both libraries. cargo passes it on to rustc for one
# crate type per call only; with several it does not, silently.
#
# As rustc writes it, the archive shows thousands of Rust symbols and clashes with a second Rust library in one
# program. One relocatable object with everything but the API made local cures both.
$(DIST)/libdqlite.a: $(SOURCES) $(DIST)/.flavour
	@command -v $(CARGO) >/dev/null || { echo "make: cargo not found: install Rust 1.88 or newer (https://rustup.rs)" >&2; exit 1; }
	$(CARGO) rustc --locked --lib --crate-type staticlib --profile $(PROFILE) $(FEATURES)
	@mkdir -p $(DIST)/static
	$(LD) -r -o $(DIST)/static/all.o --whole-archive $(BUILT)/libdqlite.a
	$(OBJCOPY) --wildcard --remove-section=.llvmbc --remove-section=.llvmcmd --keep-global-symbol='dqlite_*' \
		--keep-global-symbol=DW.ref.rust_eh_personality $(DIST)/static/all.o $(DIST)/static/dqlite.o
	rm -f $@
	$(AR) rcs $@ $(DIST)/static/dqlite.o
	rm -rf $(DIST)/static

# `nodelete`: its threads outlive a dlclose().
$(DIST)/$(REALNAME): $(DIST)/libdqlite.a
	$(CC) -shared -o $@ $(LDFLAGS) -Wl,-soname,$(SONAME) -Wl,-z,relro,-z,now,-z,nodelete,-z,defs -Wl,--gc-sections \
		-Wl,--whole-archive $< -Wl,--no-whole-archive -Wl,--as-needed $(SQLITE_LIBS) $(PRIVATE_LIBS)
	ln -sf $(REALNAME) $(DIST)/$(SONAME)
	ln -sf $(REALNAME) $(DIST)/libdqlite.so

$(DIST)/libcowsql.a: src/ffi/cowsql.c include/cowsql.h include/dqlite.h $(DIST)/.flavour
	$(CC) -std=c11 -Wall -Wextra -O2 -fPIC $(CFLAGS) -Iinclude $$($(PKG_CONFIG) --cflags sqlite3) -c -o $(DIST)/cowsql.o $<
	rm -f $@
	$(AR) rcs $@ $(DIST)/cowsql.o
	rm -f $(DIST)/cowsql.o

# It loads libdqlite.so.0: one engine for a process that has both.
$(DIST)/$(COWSQL_REALNAME): $(DIST)/libcowsql.a $(DIST)/$(REALNAME)
	$(CC) -shared -o $@ $(LDFLAGS) -Wl,-soname,$(COWSQL_SONAME) -Wl,-z,relro,-z,now,-z,defs \
		-Wl,--whole-archive $< -Wl,--no-whole-archive $(DIST)/$(REALNAME)
	ln -sf $(COWSQL_REALNAME) $(DIST)/$(COWSQL_SONAME)
	ln -sf $(COWSQL_REALNAME) $(DIST)/libcowsql.so

# With it programs that use SQLite run on a cluster: a workspace of its own, and nothing of the libraries above.
$(DIST)/libdqlitevfs.so: FORCE
	@mkdir -p $(DIST)
	$(CARGO) build --locked --manifest-path client/Cargo.toml --target-dir $(PROGRAMS_TARGET) --profile $(PROFILE)
	@cmp -s $(PROGRAMS_BUILT)/libdqlitevfs.so $@ || $(INSTALL) -m 644 $(PROGRAMS_BUILT)/libdqlitevfs.so $@

# Runs from here, too.
$(DIST)/dqlite-run: client/dqlite-run
	@mkdir -p $(DIST)
	sed -e 's|@LIBDIR@|$(abspath $(DIST))|' $< > $@
	chmod 755 $@

install: install-libraries install-vfs

# Where cargo is not on root's path, what is in dist/ is installed as it is.
install-libraries: $(if $(shell command -v $(CARGO) 2>/dev/null),shared static)
	$(INSTALL) -d '$(DESTDIR)$(LIBDIR)/pkgconfig' '$(DESTDIR)$(INCLUDEDIR)'
	$(INSTALL) -m 644 $(DIST)/$(REALNAME) $(DIST)/libdqlite.a $(DIST)/$(COWSQL_REALNAME) $(DIST)/libcowsql.a '$(DESTDIR)$(LIBDIR)'
	ln -sf $(REALNAME) '$(DESTDIR)$(LIBDIR)/$(SONAME)'
	ln -sf $(REALNAME) '$(DESTDIR)$(LIBDIR)/libdqlite.so'
	ln -sf $(COWSQL_REALNAME) '$(DESTDIR)$(LIBDIR)/$(COWSQL_SONAME)'
	ln -sf $(COWSQL_REALNAME) '$(DESTDIR)$(LIBDIR)/libcowsql.so'
	$(INSTALL) -m 644 include/dqlite.h include/cowsql.h '$(DESTDIR)$(INCLUDEDIR)'
	for name in dqlite cowsql; do \
		sed -e 's|@PREFIX@|$(PREFIX)|' -e 's|@LIBDIR@|$(LIBDIR)|' -e 's|@INCLUDEDIR@|$(INCLUDEDIR)|' -e 's|@VERSION@|$(VERSION)|' \
			-e 's|@COWSQL_VERSION@|$(COWSQL_VERSION)|' -e 's|@PRIVATE_LIBS@|$(PRIVATE_LIBS)|' pkgconfig/$$name.pc.in \
			> '$(DESTDIR)$(LIBDIR)/pkgconfig/'$$name.pc && chmod 644 '$(DESTDIR)$(LIBDIR)/pkgconfig/'$$name.pc || exit 1; \
	done

install-vfs: $(if $(shell command -v $(CARGO) 2>/dev/null),vfs)
	$(INSTALL) -d '$(DESTDIR)$(LIBDIR)' '$(DESTDIR)$(PREFIX)/bin'
	$(INSTALL) -m 644 $(DIST)/libdqlitevfs.so '$(DESTDIR)$(LIBDIR)'
	sed -e 's|@LIBDIR@|$(LIBDIR)|' client/dqlite-run > '$(DESTDIR)$(PREFIX)/bin/dqlite-run'
	chmod 755 '$(DESTDIR)$(PREFIX)/bin/dqlite-run'

uninstall:
	cd '$(DESTDIR)$(LIBDIR)' && rm -f $(REALNAME) $(SONAME) libdqlite.so libdqlite.a pkgconfig/dqlite.pc \
		$(COWSQL_REALNAME) $(COWSQL_SONAME) libcowsql.so libcowsql.a pkgconfig/cowsql.pc libdqlitevfs.so
	rm -f '$(DESTDIR)$(PREFIX)/bin/dqlite-run' '$(DESTDIR)$(PREFIX)/bin/dqlite-node' \
		$(UNITS:%='$(DESTDIR)$(PREFIX)/lib/systemd/system/%') '$(DESTDIR)$(PREFIX)/lib/sysusers.d/dqlite-node.conf' \
		'$(DESTDIR)$(PREFIX)/lib/tmpfiles.d/dqlite-node.conf' \
		'$(SHARE)/man/man1/dqlite-node'*.1 '$(SHARE)/bash-completion/completions/dqlite-node' \
		'$(SHARE)/zsh/site-functions/_dqlite-node' '$(SHARE)/fish/vendor_completions.d/dqlite-node.fish'
	rm -f '$(DESTDIR)$(INCLUDEDIR)/dqlite.h' '$(DESTDIR)$(INCLUDEDIR)/cowsql.h'

# From the checkout as it is. The crates are fetched first; the build itself needs no network.
deb:
	@tools/deps deb $(filter-out $(MACHINE),$(ARCH))
	ARCH='$(ARCH)' PROFILE='$(PROFILE)' tools/package '$(DIST)/deb'

header:
	DQLITE_TEST_REWRITE=1 $(CARGO) test --locked --test header

# The scripts on the built library mostly wait, so the Rust tests are compiled and run meanwhile. All of it without optimisation: it
# builds in a fifth of the time, and finds overflows. .ci/run repeats what matters most on the library as it is shipped.
check: deps
	@PROFILE=dev MAKE='$(MAKE)' tools/check shared vfs \
		then 'fmt clippy doc deny test' 'program-test package-test ffi-test install-test crash-test newest-sqlite-test' \
		'go-test interop-test'

fmt:
	$(CARGO) fmt --check

clippy:
	$(CARGO) clippy --locked --all-targets -- -D warnings

doc:
	RUSTDOCFLAGS='-D warnings -A rustdoc::private_intra_doc_links' $(CARGO) doc --locked --no-deps --lib --document-private-items
	tools/check-links

# Licences and sources of all dependencies, and what is known against them. Says so where there is no cargo-deny, or where its
# list of advisories cannot be had.
deny:
	@tools/deny

# The second run takes turns in SQLite, as in a Go program that put it into single-thread mode.
test: shared
	DQLITE_TEST_LIBRARY='$(abspath $(DIST)/$(REALNAME))' $(CARGO) test --locked --no-fail-fast
	LIBDQLITE_SQLITE_THREADS=lock $(CARGO) test --locked --test client -- --skip latency:: --skip takeover::
	LIBDQLITE_SQLITE_THREADS=lock $(CARGO) test --locked --test compat transcripts::

newest-sqlite-test:
	tests/system/newest-sqlite

ffi-test: all
	ffi-tests/run

install-test: all
	@MAKE='$(MAKE)' tests/system/install.sh
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' tests/system/consumers.sh

# Packages of the libraries in dist/, in the place of Debian's. Says so where they cannot be made or installed.
package-test: shared static vfs
	$(PROGRAM_CARGO) build --locked
	tests/system/packages/run '$(DIST)' $(PROGRAMS_TARGET)/debug/dqlite-node '$(DIST)/libdqlitevfs.so'

# The program dqlite-node, a workspace of its own, on the library that was just built.
PROGRAM_CARGO := cd dqlite-node && DQLITE_LIBDIR='$(abspath $(DIST))' LD_LIBRARY_PATH='$(abspath $(DIST))' $(CARGO)
VFS_CARGO := cd client && CARGO_TARGET_DIR='$(abspath $(PROGRAMS_TARGET))' $(CARGO)
program-test: export PATH := $(abspath $(PROGRAMS_TARGET)/debug):$(abspath $(DIST)):$(PATH)
program-test: shared vfs
	$(PROGRAM_CARGO) fmt --all --check
	$(PROGRAM_CARGO) clippy --locked --workspace --all-targets -- -D warnings
	$(PROGRAM_CARGO) test --locked --workspace
	LD_LIBRARY_PATH='$(abspath $(DIST))' dqlite-node/tests/page $(PROGRAMS_TARGET)/debug/dqlite-node
	dqlite-node/tests/units $(PROGRAMS_TARGET)/debug/dqlite-node
	LD_LIBRARY_PATH='$(abspath $(DIST))' examples/demo 1
	$(VFS_CARGO) fmt --check
	$(VFS_CARGO) clippy --locked --all-targets -- -D warnings
	$(VFS_CARGO) test --locked
	tests/system/programs/run '$(abspath $(DIST))' '$(DIST)/libdqlitevfs.so' --node $(PROGRAMS_TARGET)/debug/dqlite-node

# The program dqlite-node, a workspace of its own. install-programs takes it as it lies in dist/ where there is no cargo.
programs: shared
	$(PROGRAM_CARGO) build --locked --profile $(PROFILE)
	$(INSTALL) -m 755 $(PROGRAMS_BUILT)/dqlite-node $(DIST)

# All of it but the link with the library, for a build beside that one.
program-crates:
	$(PROGRAM_CARGO) build --locked --lib --profile $(PROFILE)

UNITS := dqlite-node.service dqlite-node-backup.service dqlite-node-backup.timer

# The program writes its manual pages and its completions itself.
SHARE = $(DESTDIR)$(PREFIX)/share
install-node: $(if $(shell command -v $(CARGO) 2>/dev/null),programs)
	$(INSTALL) -d '$(DESTDIR)$(PREFIX)/bin' '$(DESTDIR)$(PREFIX)/lib/systemd/system' '$(DESTDIR)$(PREFIX)/lib/sysusers.d' \
		'$(DESTDIR)$(PREFIX)/lib/tmpfiles.d' '$(SHARE)/man/man1' \
		'$(SHARE)/bash-completion/completions' '$(SHARE)/zsh/site-functions' '$(SHARE)/fish/vendor_completions.d'
	$(INSTALL) -m 755 $(DIST)/dqlite-node '$(DESTDIR)$(PREFIX)/bin'
	$(INSTALL) -m 644 dqlite-node/systemd/dqlite-node.sysusers '$(DESTDIR)$(PREFIX)/lib/sysusers.d/dqlite-node.conf'
	$(INSTALL) -m 644 dqlite-node/systemd/dqlite-node.tmpfiles '$(DESTDIR)$(PREFIX)/lib/tmpfiles.d/dqlite-node.conf'
	for unit in $(UNITS); do \
		sed 's|/usr/bin/|$(PREFIX)/bin/|' dqlite-node/systemd/$$unit > '$(DESTDIR)$(PREFIX)/lib/systemd/system/'$$unit || exit; done
	export LD_LIBRARY_PATH='$(abspath $(DIST))'; program='$(DQLITE_TEST_RUN) $(DIST)/dqlite-node'; \
		$$program manual '$(SHARE)/man/man1' && \
		$$program completion bash > '$(SHARE)/bash-completion/completions/dqlite-node' && \
		$$program completion zsh > '$(SHARE)/zsh/site-functions/_dqlite-node' && \
		$$program completion fish > '$(SHARE)/fish/vendor_completions.d/dqlite-node.fish'

install-programs: install-node install-vfs

# Python's own tests of its sqlite3 module, and SQLAlchemy's of its dialect, each database in a cluster; programs of other languages; PowerDNS and
# Trac, and leaders killed under them; the same for a minute under small programs; Debian's programs beside dqlite-node.
soak-vfs: shared vfs
	@tools/deps languages
	$(VFS_CARGO) build --locked --features divert --target-dir target/divert
	$(PROGRAM_CARGO) build --locked
	tests/system/programs/run '$(abspath $(DIST))' '$(DIST)/libdqlitevfs.so' --node $(PROGRAMS_TARGET)/debug/dqlite-node --seconds 60 \
		--divert client/target/divert/debug/libdqlitevfs.so --languages
	LD_LIBRARY_PATH='$(abspath $(DIST))' tests/system/interop/node-program $(PROGRAMS_TARGET)/debug/dqlite-node

# Says so where there is no Go toolchain.
go-test: shared
	go-dqlite-compat/run '$(abspath $(DIST))'

# A node on a disk that fails, and one killed under load, again and again; on the disk of the build folder. Then three processes that are
# stopped and go on, PAUSES times, a leader that one statement keeps from serving, and servers that are not who they should be
# (tests/system/crash/identities without --short for all cases). Last whole histories: random transactions on a cluster under all kinds of faults,
# checked for strict serialisability; with planted stale reads first, and in the end with delay between the nodes, in both modes of reading.
PAUSES ?= 6
crash-test: shared
	tests/system/crash/faults '$(abspath $(DIST))'
	tests/system/crash/kill9 '$(abspath $(DIST))' --cycles 200
	tests/system/crash/paused '$(abspath $(DIST))' --rounds $(PAUSES)
	tests/system/crash/deaf '$(abspath $(DIST))'
	tests/system/crash/identities '$(abspath $(DIST))' --short
	tests/system/histories/checker_test.py
	tests/system/histories/run '$(abspath $(DIST))' --seconds 5 --nodes 3 --plant
	tests/system/histories/run '$(abspath $(DIST))' --seconds 12 --nodes 3
	tests/system/histories/run '$(abspath $(DIST))' --seconds 3 --nodes 3 --delay 4 --reads lease
	tests/system/histories/run '$(abspath $(DIST))' --seconds 3 --nodes 3 --delay 4 --reads quorum

# Says so where Debian's packages of the C library cannot be fetched.
interop-test: shared
	tests/system/interop/run '$(abspath $(DIST))'

# Databases beyond a memory budget. Then other tests once more, with hardly a page in memory.
LARGE ?= --mib 640 --memory 16 --seconds 20
WITH_PROGRAMS = PATH='$(abspath $(DIST))':"$$PATH" LD_LIBRARY_PATH='$(abspath $(DIST))'
large-test: programs
	$(WITH_PROGRAMS) tests/system/large/cluster $(LARGE)
	tests/system/large/c-library '$(abspath $(DIST))'
	LIBDQLITE_TEST_CACHE_PAGES=16 tests/system/crash/kill9 '$(abspath $(DIST))' --cycles 100
	LIBDQLITE_TEST_CACHE_PAGES=16 tests/system/histories/run '$(abspath $(DIST))' --seconds 12 --nodes 3
	LIBDQLITE_TEST_CACHE_PAGES=16 go-dqlite-compat/run '$(abspath $(DIST))' v3

soak-large:
	@$(MAKE) --no-print-directory large-test LARGE=
	LIBDQLITE_MEMORY_MIB=16 tests/system/crash/kill9 '$(abspath $(DIST))' --cycles 50 --ballast 1024

# Codecs, formats, and the recorded data directories; random damage to these is left out: it takes too long under qemu.
format-test: message-test
	$(CARGO) test --locked --lib -- codec:: format::
	$(CARGO) test --locked --test compat -- golden_datadir:: --skip no_flip_or_cut_anywhere

# The recorded messages of clients and nodes.
message-test:
	$(CARGO) test --locked --test compat -- golden_client:: golden_peer:: peer_vectors::

# The library for arm64 under qemu: recorded messages, and nodes on the recorded data directories. Says so where a tool for it cannot be had.
arm64-test:
	@MAKE='$(MAKE)' tests/system/arm64 --short

soak: soak-programs soak-incus soak-go soak-race soak-cluster soak-histories soak-sessions soak-packages soak-arm64 soak-vfs soak-large

# The packages as they are given out, in three releases of Debian.
soak-packages: deb
	tests/system/packages/upgrade '$(DIST)/deb'
	tests/system/packages/cowsql '$(DIST)/deb'
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' DQLITE_TEST_CINSTALL=yes tests/system/consumers.sh

soak-arm64: shared
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' tests/system/arm64 '$(DIST)'

soak-programs: shared
	tests/system/interop/programs '$(abspath $(DIST))' --long
	tests/system/interop/programs '$(abspath $(DIST))' --cowsql --long

# As root: it makes namespaces.
soak-incus: shared
	tests/system/interop/incus '$(abspath $(DIST))'

# GO=v2 for one release, GO='v2 v1' for some; GO=cowsql for go-cowsql.
soak-go: shared
	DQLITE_TEST_FULL=1 go-dqlite-compat/run '$(abspath $(DIST))' $(GO)

soak-race: shared
	DQLITE_TEST_FULL=1 DQLITE_TEST_RACE=1 go-dqlite-compat/run '$(abspath $(DIST))' v3

soak-cluster: shared
	tests/system/interop/cluster '$(abspath $(DIST))' --long $(if $(ROWS),--rows $(ROWS))

# An episode takes a minute; each run has a sixth of them. The last two are rolling upgrades and back: from the C library, and from the last
# commit without leases. Says so where git does not have that one.
EPISODES ?= 240
BEFORE_LEASES := bd4d8c1
HISTORIES = tests/system/histories/run '$(abspath $(DIST))' --episodes $$((($(EPISODES) + 5) / 6))
soak-histories: shared
	$(HISTORIES)
	$(HISTORIES) --delay 10
	$(HISTORIES) --delay 4 --reads quorum
	$(HISTORIES) --delay 2 --reads mixed
	$(HISTORIES) --delay 2 --other sid
	older=$$(PROFILE='$(PROFILE)' tools/build-commit $(BEFORE_LEASES)) && { [ -z "$$older" ] || $(HISTORIES) --delay 2 --other "$$older"; }

soak-sessions: shared
	tests/system/sessions/run '$(abspath $(DIST))' --seconds 3600 --steps 100

BENCH ?= --runs 1 --seconds 1
DEBIAN_BENCH ?= --runs 1 --seconds 2
PROGRAMS_BENCH ?= --runs 1 --seconds 0.2
CLUSTER_BENCH ?= --rtt 10 --runs 1 --seconds 1 --tries 2 --lag 20 --size 64 --commits 20000
bench: deps
	@$(MAKE) --no-print-directory shared vfs
	benches/compare '$(abspath $(DIST))' sid $(BENCH)
	benches/cluster '$(abspath $(DIST))' sid $(CLUSTER_BENCH)
	benches/debian '$(abspath $(DIST))' $(DEBIAN_BENCH)
	benches/programs '$(abspath $(DIST))' $(PROGRAMS_BENCH)

FAILOVERS ?= 1000
failover: deps
	DQLITE_TEST_FAILOVERS=$(FAILOVERS) $(CARGO) test --locked --test cluster -- --nocapture --test-threads 1 liveness links::a_leader

# Without optimisation, and nothing kept for the next change: enough for a look, and built soonest.
DEMO_BUILD = CARGO_INCREMENTAL=0 CARGO_TERM_PROGRESS_WHEN=never $(MAKE) --no-print-directory PROFILE=dev DIST=dist/dev
DEMO_RUN   = PATH='$(abspath dist/dev)':"$$PATH" LD_LIBRARY_PATH='$(abspath dist/dev)'
demo:
	@tools/deps demo
	@echo 'Building the library and dqlite-node without optimisation. The first time takes minutes: their dependencies are built too.'
	@$(DEMO_BUILD) -j2 shared program-crates
	@$(DEMO_BUILD) programs
	@$(DEMO_RUN) examples/demo

demo-programs:
	@tools/deps demo demo-programs
	@echo 'Building the libraries and dqlite-node without optimisation. The first time takes minutes: their dependencies are built too.'
	@$(DEMO_BUILD) -j2 shared program-crates vfs
	@$(DEMO_BUILD) programs
	@$(DEMO_RUN) examples/demo-programs

deps:
	@tools/deps

clean:
	$(CARGO) clean
	rm -rf dist
