# What the caller chooses, on the command line or in the environment. docs/start/install.md lists the variables.

space := $(subst ,, )
on_command_line = $(if $(filter command,$(origin $(1))),$($(1)))
in_environment  = $(if $(filter environment,$(origin $(1))),$($(1)))
# One word for the shell.
quote = '$(subst ','\'',$(1))'
YES := 1 y Y yes Yes YES true True TRUE on On ON
NO  := 0 n N no No NO false False FALSE off Off OFF

# Other programs use these names too, so a value in the environment counts only if it is one of ours. NAME, VALUES, DEFAULT.
define ignore_foreign
ifneq ($$(filter-out $(2),$$(call in_environment,$(1))),)
$$(warning ignoring $(1)=$$($(1)) in the environment)
override $(1) := $(3)
endif
endef

INSTALL_ONLY := $(if $(filter-out install% uninstall,$(or $(filter-out install-test,$(MAKECMDGOALS)),all)),,yes)
SHIPS        := $(filter-out install-test,$(filter install% deb rpm wheel npm,$(MAKECMDGOALS)))

$(eval $(call ignore_foreign,DEBUG,$(YES) $(NO),))
DEFAULT_PROFILE := $(if $(filter-out $(NO),$(DEBUG)),dev,release)
# Only the command line can install or package the build with seeded bugs.
$(eval $(call ignore_foreign,PROFILE,release quick dev demo load program $(if $(SHIPS),,test),$(DEFAULT_PROFILE)))
$(eval $(call ignore_foreign,SQLITE,system bundled,system))
ifeq ($(PROFILE),)
PROFILE := $(DEFAULT_PROFILE)
endif
SQLITE := $(or $(SQLITE),system)

# Only the command line sets these.
PLATFORM := native
COWSQL   := yes
ifeq ($(filter $(YES) $(NO),$(COWSQL)),)
$(error COWSQL: expected yes or no, found '$(COWSQL)')
endif
# Some builds set these later. They are never inherited: Portage exports FEATURES, and many cross builds CROSS.
$(foreach name,FEATURES PLATFORM_FEATURES CROSS CANNOT_RUN CHECK_TOOLS NO_UNLOAD NO_UNDEFINED RPATH_LINK ONLY_USED_LIBRARIES,$(eval $(name) :=))

# GNU's names count on the command line. A nested make inherits its caller's, so they do not count there beside PREFIX.
IGNORED_NAMES := $(if $(and $(filter-out 0,$(MAKELEVEL)),$(filter-out undefined,$(origin PREFIX))),$(strip \
	$(foreach name,prefix exec_prefix bindir datarootdir datadir mandir libdir includedir,$(if $(filter command,$(origin $(name))),$(name)))))
$(if $(and $(IGNORED_NAMES),$(SHIPS)),$(warning ignoring $(IGNORED_NAMES) beside PREFIX in a nested make: use prefix instead of PREFIX))
$(foreach name,$(IGNORED_NAMES),$(eval override $(name) :=))
PREFIX      := $(if $(filter command,$(origin prefix)),$(prefix),$(if $(filter undefined,$(origin PREFIX)),/usr/local,$(PREFIX)))
override prefix      := $(PREFIX)
override exec_prefix := $(if $(filter command,$(origin exec_prefix)),$(exec_prefix),$(prefix))
override bindir      := $(or $(call on_command_line,bindir),$(exec_prefix)/bin)
override datarootdir := $(or $(call on_command_line,datarootdir),$(prefix)/share)
override datadir     := $(or $(call on_command_line,datadir),$(datarootdir))
override mandir      := $(or $(call on_command_line,mandir),$(datarootdir)/man)
LIBDIR      := $(or $(call on_command_line,libdir),$(LIBDIR),$(exec_prefix)/lib)
INCLUDEDIR  := $(or $(call on_command_line,includedir),$(INCLUDEDIR),$(prefix)/include)

CARGO      ?= cargo
INSTALL    ?= install
PKG_CONFIG ?= pkg-config
LDCONFIG   ?= ldconfig

# Tests and tools keep their files in Cargo's folder, which its configuration may move.
ifeq ($(CARGO_TARGET_DIR)$(INSTALL_ONLY),)
CONFIGURED_TARGET := $(shell $(CARGO) metadata --no-deps --offline --format-version 1 2>/dev/null | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')
ifneq ($(or $(CONFIGURED_TARGET),$(CURDIR)/target),$(CURDIR)/target)
export CARGO_TARGET_DIR := $(CONFIGURED_TARGET)
endif
endif
TARGET := $(or $(CARGO_TARGET_DIR),target)

# Alpine sets `abort`, with which an internal error would end the host. These also beat Cargo's configuration files.
$(foreach profile,RELEASE PROGRAM QUICK DEV,$(eval export CARGO_PROFILE_$(profile)_PANIC := unwind))

# Neither rustc's linker nor objcopy reads gcc's objects for link-time optimisation.
ifneq ($(filter -flto%,$(CFLAGS)),)
override CFLAGS := $(filter-out -flto%,$(CFLAGS))
export CFLAGS
endif
