# Static builds with musl, for amd64 and arm64. The Makefile includes this file and defines the variables.
#
#   make static-musl        in dist/musl: libdqlite.a and libcowsql.a with include/ and pkgconfig/, dqlite-node, and its SQLite in sqlite/
#   make musl-library       the same without dqlite-node and SQLite
#   make musl-test          builds and checks both architectures; musl-arch-test only that of ARCH
#   make musl-bench         speed beside the build for glibc; MUSL_BENCH= for options (benches/run musl --help)

.PHONY: static-musl musl-library musl-test musl-arch-test musl-bench

MUSL_TARGET := $(if $(filter arm64,$(ARCH)),aarch64,x86_64)-unknown-linux-musl
MUSL_DIST   := $(DIST)/musl
# A rule cannot name a path with a space.
MUSL_ROOT   := $(if $(word 2,$(TARGET)),target,$(TARGET))/musl/$(ARCH)
MUSL_WORK   := $(MUSL_ROOT)/$(PROFILE)
MUSL_CC     := $(MUSL_ROOT)/cc
MUSL_CFLAGS := -O2 -fPIC -ffunction-sections -fdata-sections
MUSL_CARGO   = env CC_$(subst -,_,$(MUSL_TARGET))='$(abspath $(MUSL_CC))' SQLITE3_NO_PKG_CONFIG=1 SQLITE3_LIB_DIR='$(abspath $(MUSL_DIST))/sqlite'
MUSL_UNWIND  = $(shell rustc --print target-libdir --target $(MUSL_TARGET))/self-contained/libunwind.a

static-musl: musl-library $(MUSL_DIST)/dqlite-node
musl-library: $(addprefix $(MUSL_DIST)/,libdqlite.a libcowsql.a include/dqlite.h include/cowsql.h pkgconfig/dqlite.pc pkgconfig/cowsql.pc)

# Looks for all tools each time, but changes the file only when the compiler is another.
$(MUSL_CC): FORCE
	@[ '$(SQLITE)' = system ] || { echo "make: libdqlite.a for musl has no SQLite: leave out SQLITE=$(SQLITE) and link $(MUSL_DIST)/sqlite/libsqlite3.a" >&2; exit 1; }
	@tools/musl/compiler '$(ARCH)' '$@'

$(MUSL_WORK)/libdqlite.a: $(MUSL_CC) FORCE
	$(MUSL_CARGO) tools/cargo-file $(@F) $@ $(CARGO) rustc --locked $(REPORT_FILES) $(ONLY_LIBRARY) --target $(MUSL_TARGET)

$(MUSL_WORK)/flags: FORCE
	@$(call remember,$(CFLAGS))

# The library with the unwinder, which musl lacks, and with replacements for what is slow in musl; unwind.o must be first. Without section
# groups every symbol can be made local, so that no other Rust library in the program gets its personality routine called by our unwinder.
$(MUSL_WORK)/all.o: $(MUSL_WORK)/libdqlite.a $(MUSL_WORK)/unwind.o $(MUSL_WORK)/string.o $(MUSL_WORK)/sqlite_heap.o tools/musl/sections.ld
	$(LD) -r -o $@ -T tools/musl/sections.ld --force-group-allocation --wrap=_Unwind_RaiseException $(filter %.o,$^) \
		--whole-archive $< --no-whole-archive '$(MUSL_UNWIND)'

$(MUSL_WORK)/%.o: tools/musl/%.c $(MUSL_CC) | $(MUSL_WORK)/sqlite3.h
	$(MUSL_CC) -std=gnu11 -Wall -Wextra $(MUSL_CFLAGS) -fno-builtin -fno-tree-loop-distribute-patterns -I$(@D) -c -o $@ $<

# Only the API stays global.
$(MUSL_DIST)/libdqlite.a: $(MUSL_WORK)/all.o
	@mkdir -p $(@D)
	$(OBJCOPY) $(KEEP_ONLY_API) $< $(@D)/dqlite.o
	rm -f $@
	$(AR) rcs $@ $(@D)/dqlite.o
	rm $(@D)/dqlite.o

$(MUSL_DIST)/libcowsql.a: src/ffi/cowsql.c include/cowsql.h include/dqlite.h $(MUSL_WORK)/flags $(MUSL_WORK)/sqlite3.h $(MUSL_CC)
	@mkdir -p $(@D)
	$(MUSL_CC) -std=c11 -Wall -Wextra $(MUSL_CFLAGS) $(CFLAGS) -Iinclude -I$(MUSL_WORK) -c -o $(MUSL_WORK)/cowsql.o $<
	rm -f $@
	$(AR) rcs $@ $(MUSL_WORK)/cowsql.o

$(MUSL_DIST)/include/%.h: include/%.h
	$(INSTALL) -D -m 644 $< $@

# They stay right when the folder is moved. With the linker's index of frames, the first panic need not make one.
$(MUSL_DIST)/pkgconfig/%.pc: pkgconfig/%.pc.in crates/dqlite-formats/src/protocol.rs
	@mkdir -p $(@D)
	sed -e 's|@PREFIX@|$${pcfiledir}/..|' -e 's|@LIBDIR@|$${prefix}|' -e 's|@INCLUDEDIR@|$${prefix}/include|' -e 's|@VERSION@|$(VERSION)|' \
		-e 's|@COWSQL_VERSION@|$(COWSQL_VERSION)|' -e 's|@PRIVATE_LIBS@|-Wl,--eh-frame-hdr|' -e 's|@RPATH_LINK@||' $< > $@

# SQLite's source is that of the crate libsqlite3-sys.
$(MUSL_WORK)/sqlite3.h: Cargo.lock | $(MUSL_CC)
	@tools/sqlite-source $(MUSL_TARGET) $(@D)

$(MUSL_DIST)/sqlite/libsqlite3.a: tools/musl/sqlite.c mk/sqlite-options.h $(MUSL_WORK)/flags $(MUSL_WORK)/sqlite3.h $(MUSL_CC)
	$(MUSL_CC) $(MUSL_CFLAGS) $(if $(UNOPTIMISED),-O0) $(CFLAGS) -I$(MUSL_WORK) -c -o $(MUSL_WORK)/sqlite3.o $<
	$(INSTALL) -D -m 644 $(MUSL_WORK)/sqlite3.h $(@D)/sqlite3.h
	printf '%s\n' 'Name: SQLite' 'Description: SQL database engine' 'Libs: -L$${pcfiledir} -lsqlite3' 'Cflags: -I$${pcfiledir}' \
		"Version: $$(sed -n 's/^#define SQLITE_VERSION  *"\(.*\)"/\1/p' $(@D)/sqlite3.h)" > $(@D)/sqlite3.pc
	rm -f $@
	$(AR) rcs $@ $(MUSL_WORK)/sqlite3.o

# In dqlite-node the library's allocator and memory functions serve the whole program. So there is one heap, and the
# library returns all free memory to the system, as with glibc.
$(MUSL_WORK)/program/libmemory.a: $(addprefix $(MUSL_WORK)/,malloc.o string.o sqlite_heap.o)
	@mkdir -p $(@D)
	rm -f $@
	$(AR) rcs $@ $^

# The archives come first on the linker's command line, before musl can supply those functions. rustc brings its own musl.
$(MUSL_DIST)/dqlite-node: $(MUSL_WORK)/program/libmemory.a $(MUSL_DIST)/sqlite/libsqlite3.a FORCE
	$(MUSL_CARGO) DQLITE_ARCHIVES="$$(cat $(filter %.a,$^) | cksum)" tools/cargo-file $(@F) $@ \
		$(CARGO) rustc --locked $(REPORT_FILES) -p dqlite-node --bin dqlite-node --profile $(PROGRAMS_PROFILE) --target $(MUSL_TARGET) -- \
		-C linker='$(CC)' -C target-feature=+crt-static -L '$(abspath $(<D))' -l static:+whole-archive=memory -l static=sqlite3

musl-test:
	@$(MAKE) --no-print-directory musl-arch-test ARCH=amd64
	@$(MAKE) --no-print-directory musl-arch-test ARCH=arm64

# The container examples, with musl's resolver, and go-dqlite's suite run only where no emulator is needed. GO='v2 v1' for other releases.
musl-arch-test: static-musl $(if $(CROSS),,vfs)
	$(SCENARIOS) tests/system/static --musl='$(MUSL_DIST)' --musl-arch=$(ARCH) $(if $(CROSS),-k 'not memory_returns and not juju')
	$(if $(CROSS),,$(SCENARIOS) --program='$(MUSL_DIST)/dqlite-node' tests/system/containers -m check)
	$(if $(CROSS),,CC='$(abspath $(MUSL_CC))' go-dqlite-compat/run --static '$(abspath $(MUSL_DIST))' $(or $(GO),v3))

musl-bench: static-musl shared programs
	CC='$(abspath $(MUSL_CC))' benches/run musl '$(DIST)' $(MUSL_BENCH)
