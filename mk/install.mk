# Installation. The Makefile includes this file and defines the variables.

.PHONY: install install-strip install-libraries install-vfs install-node install-loadable install-programs uninstall

LIBRARIES := dqlite $(if $(filter $(YES),$(COWSQL)),cowsql)
SHARED_FILES := $(foreach name,$(LIBRARIES),$(call realname,$(name)))
STATIC_FILES := $(LIBRARIES:%=lib%.a)
UNITS := dqlite-node.service dqlite-node-backup.service dqlite-node-backup.timer dqlite-node-verify.service dqlite-node-verify.timer \
	dqlite-archive@.service
COMPLETIONS := bash-completion/completions/dqlite-node zsh/site-functions/_dqlite-node fish/vendor_completions.d/dqlite-node.fish

# A folder below DESTDIR, or some files in it, for the shell.
staged = $(if $(2),$(foreach file,$(2),$(call quote,$(DESTDIR)$(1)/$(file))),$(call quote,$(DESTDIR)$(1)))
# Only a staged installation takes a cross build without being told its target again.
WANTED = $(CHOICES) $(if $(DESTDIR),,$(THIS_MACHINE))
# GOAL, FILES, the goals that install them: the goal, unless a make that only installs finds its files built.
unless_built = $(if $(and $(INSTALL_ONLY),$(filter $(3),$(MAKECMDGOALS))),$(shell \
	CARGO=$(call quote,$(CARGO)) tools/is-built $(WORK)/$(1).built $(call quote,$(WANTED)) $(addprefix $(DIST)/,$(2)) || echo $(1)),$(1))
# OPTION, FILES. `install-strip` also applies to the other goals beside it.
strip_if_asked = $(if $(filter install-strip,$(MAKECMDGOALS)),$(STRIP) $(1) $(2))
pc_path = $(call fill,@$(1)@,$(subst $(space),\$(space),$($(1))))

install: install-libraries install-vfs
install-strip: install
install-programs: install-node install-vfs install-loadable

install-libraries: $(call unless_built,shared,$(SHARED_FILES) $(STATIC_FILES),install install-strip install-libraries)
	$(INSTALL) -d $(call staged,$(LIBDIR)) $(call staged,$(PKGCONFIGDIR)) $(call staged,$(INCLUDEDIR))
	$(INSTALL) -m 755 $(SHARED_FILES:%=$(DIST)/%) $(call staged,$(LIBDIR))
	$(INSTALL) -m 644 $(STATIC_FILES:%=$(DIST)/%) $(call staged,$(LIBDIR))
	$(call strip_if_asked,$(STRIP_LINKED),$(call staged,$(LIBDIR),$(SHARED_FILES)))
	$(call strip_if_asked,-S,$(call staged,$(LIBDIR),$(STATIC_FILES)))
	$(call link_names,$(DESTDIR)$(LIBDIR),dqlite)
	$(call set_install_name,$(call staged,$(LIBDIR),$(REALNAME)),$(REALNAME))
ifneq ($(filter cowsql,$(LIBRARIES)),)
	$(call link_names,$(DESTDIR)$(LIBDIR),cowsql)
	$(call set_install_name,$(call staged,$(LIBDIR),$(COWSQL_REALNAME)),$(COWSQL_REALNAME))
	$(call find_library_in_libdir,$(call staged,$(LIBDIR),$(COWSQL_REALNAME)))
endif
	$(INSTALL) -m 644 $(LIBRARIES:%=include/%.h) $(call staged,$(INCLUDEDIR))
	for name in $(LIBRARIES); do \
		sed $(foreach name,PREFIX LIBDIR INCLUDEDIR,$(call pc_path,$(name))) \
			$(foreach name,VERSION COWSQL_VERSION PRIVATE_LIBS RPATH_LINK,$(call fill,@$(name)@,$($(name)))) \
			pkgconfig/$$name.pc.in > $(call staged,$(PKGCONFIGDIR))/$$name.pc || exit; \
	done
	chmod 644 $(call staged,$(PKGCONFIGDIR),$(LIBRARIES:%=%.pc))
ifeq ($(SYSTEM)$(DESTDIR),linux)
	@LDCONFIG=$(call quote,$(LDCONFIG)) tools/other-library $(call staged,$(LIBDIR),$(LIBRARIES:%=lib%.so.0))
endif

install-vfs: $(call unless_built,vfs,$(VFS),install install-strip install-programs install-vfs)
	$(INSTALL) -d $(call staged,$(LIBDIR)) $(call staged,$(bindir))
	$(INSTALL) -m 755 $(DIST)/$(VFS) $(call staged,$(LIBDIR))
	$(call strip_if_asked,$(STRIP_LINKED),$(call staged,$(LIBDIR),$(VFS)))
ifneq ($(LAUNCHER),)
	$(call write_launcher,$(LIBDIR),$(call staged,$(bindir),dqlite-run))
	$(INSTALL) -d $(call staged,$(mandir)/man1)
	$(INSTALL) -m 644 crates/dqlite-vfs/dqlite-run.1 $(call staged,$(mandir)/man1)
endif

install-loadable: $(call unless_built,loadable,$(LOADABLE),install-programs install-loadable)
	$(INSTALL) -d $(call staged,$(LIBDIR))
	$(INSTALL) -m 755 $(DIST)/$(LOADABLE) $(call staged,$(LIBDIR))
	$(call strip_if_asked,$(STRIP_LINKED),$(call staged,$(LIBDIR),$(LOADABLE)))

# The program writes its manual pages and its completions itself.
RUN_SERVER = $(DQLITE_TEST_RUN) $(DIST)/dqlite-node
install-node: $(call unless_built,server,dqlite-node,install-programs install-node)
	$(INSTALL) -d $(call staged,$(bindir)) $(call staged,$(datadir)/dqlite-node/prometheus)
	$(INSTALL) -m 755 $(DIST)/dqlite-node $(call staged,$(bindir))
	$(call strip_if_asked,$(STRIP_LINKED),$(call staged,$(bindir),dqlite-node))
	$(INSTALL) -m 644 crates/dqlite-node/prometheus/alerts.yml $(call staged,$(datadir)/dqlite-node/prometheus)
ifeq ($(SYSTEM),linux)
	$(INSTALL) -d $(call staged,$(PREFIX)/lib,systemd/system sysusers.d tmpfiles.d)
	$(INSTALL) -m 644 crates/dqlite-node/systemd/dqlite-node.sysusers $(call staged,$(PREFIX)/lib,sysusers.d/dqlite-node.conf)
	$(INSTALL) -m 644 crates/dqlite-node/systemd/dqlite-node.tmpfiles $(call staged,$(PREFIX)/lib,tmpfiles.d/dqlite-node.conf)
	for unit in $(UNITS); do \
		sed $(call fill,/usr/bin/,$(subst $(space),\x20,$(bindir))/) crates/dqlite-node/systemd/$$unit \
			> $(call staged,$(PREFIX)/lib/systemd/system)/$$unit || exit; \
	done
	chmod 644 $(call staged,$(PREFIX)/lib/systemd/system,$(UNITS))
endif
	@if $(if $(CANNOT_RUN),true,$(if $(CALLERS_TARGET),! $(RUN_SERVER) --version >/dev/null 2>&1,false)); then \
		echo 'No manual pages and completions: dqlite-node writes them, and cannot run on this system.' >&2; \
	else \
		$(INSTALL) -d $(call staged,$(mandir)/man1) $(call staged,$(datadir),$(dir $(COMPLETIONS))) && \
		$(RUN_SERVER) manual $(call staged,$(mandir)/man1) && \
		$(foreach kind,bash zsh fish,$(RUN_SERVER) completion $(kind) > $(call staged,$(datadir),$(filter $(kind)%,$(COMPLETIONS))) &&) \
		chmod 644 $(call staged,$(mandir)/man1)/dqlite-node*.1 $(call staged,$(datadir),$(COMPLETIONS)); \
	fi

# The real cowsql has files of the same names. Ours are recognised by a text in them; links go before their target.
remove_if_it_has = for file in $(2); do if grep -qsF '$(1)' "$$file"; then rm -f "$$file" || exit; fi; done
uninstall:
	$(call remove_if_it_has,dqlite_node_create,$(call staged,$(LIBDIR),libcowsql.$(SO) $(COWSQL_SONAME) $(COWSQL_REALNAME) libcowsql.a))
	$(call remove_if_it_has,Requires.private: dqlite,$(call staged,$(PKGCONFIGDIR),cowsql.pc))
	$(call remove_if_it_has,Generated by `make header`,$(call staged,$(INCLUDEDIR),cowsql.h))
	rm -f $(call staged,$(LIBDIR),$(REALNAME) $(SONAME) libdqlite.$(SO) libdqlite.a $(VFS) $(LOADABLE)) \
		$(call staged,$(PKGCONFIGDIR),dqlite.pc) $(call staged,$(INCLUDEDIR),dqlite.h)
	rm -f $(call staged,$(bindir),dqlite-run dqlite-node) $(call staged,$(datadir),dqlite-node/prometheus/alerts.yml $(COMPLETIONS)) \
		$(call staged,$(PREFIX)/lib,$(UNITS:%=systemd/system/%) sysusers.d/dqlite-node.conf tmpfiles.d/dqlite-node.conf) \
		$(call staged,$(mandir)/man1,dqlite-run.1) $(call staged,$(mandir)/man1)/dqlite-node*.1
