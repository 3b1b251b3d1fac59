# The loadable library and its Python package. The Makefile includes this file and defines the variables.
#
#   make loadable           libdqliteembed.so; `make programs` builds it too
#   make wheel              the Python package, with that library and dqlite-node

LOADABLE         := libdqliteembed.$(SO)
LOADABLE_ARCHIVE := $(WORK)/libdqlite_loadable.a
LOADABLE_SQLITE  := $(WORK)/sqlite
LOADABLE_ENTRIES := sqlite3_dqliteembed_init sqlite3_dqliteembed_load_next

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

.PHONY: loadable package-parts wheel
loadable: $(DIST)/$(LOADABLE)
	@$(MARK_BUILT)
package-parts: loadable $(DIST)/crates.txt

# The feature `bundled` would compile the library a second time, so SQLite is added only by the linker.
$(LOADABLE_ARCHIVE): FORCE
	@$(CHECK_TOOLS)
	$(call from_cargo,$(@F),$(call BUILD_PROGRAMS,--lib))

$(LOADABLE_SQLITE)/sqlite3.c: Cargo.lock
	@tools/sqlite-source $(RUST_TARGET) $(@D)

$(LOADABLE_SQLITE)/sqlite3.o: $(LOADABLE_SQLITE)/sqlite3.c mk/sqlite-options.h $(DIST)/.flavour
	$(CC) $(if $(UNOPTIMISED),-O0,-O2) -fPIC -fvisibility=hidden $(CPPFLAGS) $(CFLAGS) -include mk/sqlite-options.h -c -o $@ $<

$(DIST)/$(LOADABLE): $(LOADABLE_ARCHIVE) $(LOADABLE_SQLITE)/sqlite3.o crates/dqlite-loadable/exports.map $(DIST)/.flavour
	$(CC) -o $@ $(LDFLAGS) $(LOADABLE_OPTIONS) $(LOADABLE_SQLITE)/sqlite3.o $< $(PRIVATE_LIBS)

# After the build, which fetches the crates.
$(DIST)/crates.txt: Cargo.lock debian/notices | $(DIST)/$(LOADABLE)
	for crate in loadable node; do debian/notices $(RUST_TARGET) crates/dqlite-$$crate && echo || exit; done > $@

wheel: programs package-parts
	tools/wheel $(if $(CARGO_BUILD_TARGET),--target=$(RUST_TARGET)) $(DIST)/$(LOADABLE) $(DIST)/dqlite-node $(DIST)/crates.txt $(DIST)
