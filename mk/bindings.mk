# The loadable library and its Python package. The Makefile includes this file and defines the variables.
#
#   make loadable           libdqliteembed.so; `make programs` builds it too
#   make wheel              the Python package, with that library and dqlite-node

LOADABLE         := libdqliteembed.$(SO)
LOADABLE_ARCHIVE := $(PROGRAMS_BUILT)/libdqlite_loadable.a
LOADABLE_SQLITE  := $(PROGRAMS_BUILT)/loadable-sqlite
LOADABLE_ENTRIES := sqlite3_dqliteembed_init sqlite3_dqliteembed_load_next
RUST_TARGET       = $(or $(CARGO_BUILD_TARGET),$(shell rustc -vV | sed -n 's/^host: //p'))

# Only the entry points are exported, so neither the program's SQLite nor the node's can replace a function of the other.
ifeq ($(SYSTEM),macos)
LOADABLE_OPTIONS = -dynamiclib -install_name @rpath/$(LOADABLE) -Wl,-dead_strip -framework CoreFoundation \
	$(foreach entry,$(LOADABLE_ENTRIES),-Wl,-u,_$(entry) -Wl,-exported_symbol,_$(entry))
else
LOADABLE_OPTIONS = -shared -Wl,-z,relro,-z,now $(NO_UNDEFINED) $(NO_UNLOAD) -Wl,--gc-sections -Wl,--as-needed \
	$(LOADABLE_ENTRIES:%=-Wl,-u,%) -Wl,--version-script=crates/dqlite-loadable/exports.map
endif
# As cargo does for the programs.
ifneq ($(CARGO_PROFILE_PROGRAM_STRIP),none)
LOADABLE_OPTIONS += -Wl,-S
endif

.PHONY: loadable install-loadable package-parts wheel
loadable: $(DIST)/$(LOADABLE)
package-parts: loadable $(DIST)/crates.txt

# The feature `bundled` would compile the library a second time, so SQLite is added only by the linker.
$(LOADABLE_ARCHIVE): FORCE
	@$(CHECK_TOOLS)
	$(call BUILD_PROGRAMS,--lib)

$(LOADABLE_SQLITE)/sqlite3.c: Cargo.lock
	@CARGO='$(CARGO)' tools/sqlite-source $(RUST_TARGET) $(@D)

$(LOADABLE_SQLITE)/sqlite3.o: $(LOADABLE_SQLITE)/sqlite3.c mk/sqlite-options.h
	$(CC) $(if $(UNOPTIMISED),-O0,-O2) -fPIC -fvisibility=hidden $(CPPFLAGS) $(CFLAGS) -include mk/sqlite-options.h -c -o $@ $<

$(DIST)/$(LOADABLE): $(LOADABLE_ARCHIVE) $(LOADABLE_SQLITE)/sqlite3.o crates/dqlite-loadable/exports.map $(DIST)/.flavour
	$(CC) -o $@ $(LDFLAGS) $(LOADABLE_OPTIONS) $(LOADABLE_SQLITE)/sqlite3.o $< $(PRIVATE_LIBS)

install-loadable: $(if $(shell command -v $(CARGO) 2>/dev/null),loadable)
	$(INSTALL) -d '$(DESTDIR)$(LIBDIR)'
	$(INSTALL) -m 644 $(DIST)/$(LOADABLE) '$(DESTDIR)$(LIBDIR)'

# After the build, which fetches the crates.
$(DIST)/crates.txt: Cargo.lock debian/notices | $(DIST)/$(LOADABLE)
	for crate in loadable node; do debian/notices $(RUST_TARGET) crates/dqlite-$$crate && echo || exit; done > $@

wheel: programs package-parts
	tools/wheel $(if $(CROSS),--target=$(RUST_TARGET)) $(DIST)/$(LOADABLE) $(DIST)/dqlite-node $(DIST)/crates.txt $(DIST)
