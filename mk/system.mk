# What differs between Linux, macOS and FreeBSD: file names, linker options and tools. SYSTEM= builds for another one from Linux.

HOST_SYSTEM := $(patsubst Linux,linux,$(patsubst Darwin,macos,$(patsubst FreeBSD,freebsd,$(shell uname -s))))
# Only the command line sets it: the name is common in the environment.
SYSTEM := $(HOST_SYSTEM)
ifneq ($(words $(SYSTEM)) $(filter linux macos freebsd,$(SYSTEM)),1 $(SYSTEM))
$(error SYSTEM: expected linux, macos or freebsd, found '$(SYSTEM)')
endif

# ARCH= and SYSTEM= set CARGO_BUILD_TARGET too, which a nested make must not take for its caller's.
CALLERS_TARGET := $(filter-out $(DQLITE_MAKE_TARGET),$(CARGO_BUILD_TARGET))
ARCH_TARGET := $(if $(and $(CALLERS_TARGET),$(call on_command_line,ARCH)),$(word 3,$(shell tools/architectures '$(ARCH)')))
ifneq ($(filter-out $(firstword $(subst -, ,$(CALLERS_TARGET)))-%,$(ARCH_TARGET)),)
$(error ARCH=$(ARCH) contradicts CARGO_BUILD_TARGET=$(CALLERS_TARGET): give only one)
endif
# Unless the caller names a compiler, ARCH chooses the tools of its target.
ifeq ($(origin CC) $(ARCH_TARGET),default $(CALLERS_TARGET))
CALLERS_TARGET :=
endif

# Checked here and in mk/arch.mk, before any cross tool is installed.
MUSL_GOALS := $(filter dist static-musl musl-%,$(MAKECMDGOALS))
ifneq ($(and $(MUSL_GOALS),$(filter-out linux,$(SYSTEM))),)
$(error SYSTEM: expected linux for a static build with musl, found '$(SYSTEM)')
endif

# Only `make dist` sets it, on the command line.
OLD_GLIBC :=
ifneq ($(OLD_GLIBC),)
include mk/old-glibc.mk
else ifeq ($(SYSTEM) $(if $(CALLERS_TARGET),given),$(HOST_SYSTEM) given)
include mk/target.mk
else ifeq ($(SYSTEM) $(HOST_SYSTEM),linux linux)
include mk/arch.mk
else ifeq ($(SYSTEM),$(HOST_SYSTEM))
ifeq ($(origin ARCH),command line)
$(error ARCH: only Linux cross-compiles, so build without it on a machine of that architecture)
endif
LINUX_GOALS := $(filter deps deb rpm builds tarballs check check-all gate-% full-% soak bench demo demo-programs platform% static-musl musl-%,$(MAKECMDGOALS))
ifneq ($(LINUX_GOALS),)
$(error make $(firstword $(LINUX_GOALS)) runs only on Linux)
endif
# Without these tools the build would fail minutes later, in a build script or in the linker.
need_tool = $(1) >/dev/null 2>&1 || { echo 'missing: $(2) ($(if $(filter macos,$(SYSTEM)),brew,pkg) install $(3))' >&2; exit 1; };
CHECK_TOOLS = $(call need_tool,command -v "$${PROTOC:-protoc}",protoc,protobuf) \
	$(call need_tool,command -v $(PKG_CONFIG),pkg-config,pkgconf) \
	$(if $(filter system,$(SQLITE)),$(call need_tool,$(PKG_CONFIG) --atleast-version=3.34 sqlite3,SQLite 3.34 or newer,sqlite3))
else ifneq ($(HOST_SYSTEM),linux)
$(error SYSTEM: only Linux cross-compiles, so build on $(SYSTEM) itself)
else
TRIPLE_macos_arm64   := aarch64-apple-darwin
TRIPLE_macos_amd64   := x86_64-apple-darwin
TRIPLE_freebsd_amd64 := x86_64-unknown-freebsd
ARCH := $(if $(filter macos,$(SYSTEM)),arm64,amd64)
override ARCH := $(patsubst aarch64,arm64,$(patsubst x86_64,amd64,$(ARCH)))
export CARGO_BUILD_TARGET := $(TRIPLE_$(SYSTEM)_$(ARCH))
ifeq ($(CARGO_BUILD_TARGET),)
$(error ARCH: expected $(if $(filter macos,$(SYSTEM)),arm64 or )amd64 for $(SYSTEM), found '$(ARCH)')
endif
CROSS := $(shell tools/cross-system $(CARGO_BUILD_TARGET))
ifeq ($(CROSS),)
$(error SYSTEM=$(SYSTEM): something that this needs is missing, see above)
endif
CC      := $(CROSS)/cc
LD      := $(CROSS)/llvm/ld.lld
AR      := $(CROSS)/llvm/llvm-ar
OBJCOPY := $(CROSS)/llvm/llvm-objcopy
STRIP   := $(CROSS)/llvm/llvm-strip
INSTALL_NAME_TOOL := $(CROSS)/llvm/llvm-install-name-tool
DIST    ?= dist/$(SYSTEM)-$(ARCH)$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
# A program that was built here cannot run here.
CANNOT_RUN := yes
export CARGO_TARGET_$(shell echo $(CARGO_BUILD_TARGET) | tr a-z- A-Z_)_LINKER := $(CC)
export TARGET_CC := $(CC)
export TARGET_AR := $(AR)
export MACOSX_DEPLOYMENT_TARGET := 11.0
export SDKROOT := $(wildcard $(CROSS)/sdk)
export PKG_CONFIG_LIBDIR := $(CROSS)/pkgconfig
export SQLITE3_LIB_DIR := $(CROSS)/lib
endif
ifneq ($(CROSS),)
export DQLITE_MAKE_TARGET := $(CARGO_BUILD_TARGET)
endif

# PRIVATE_LIBS: what a program linked with the static library needs besides SQLite; `rustc --print native-static-libs` tells. The
# library that unwinds is left to the compiler, which takes -lgcc_s or, in a static program, -lgcc_eh.
ifeq ($(SYSTEM),macos)
# The names and versions that libtool gives to a libNAME.so.0.0.1.
SO       := dylib
soname    = lib$(1).0.dylib
realname  = lib$(1).0.dylib
PRIVATE_LIBS := -lSystem
STRIP_LINKED := -x
INSTALL_NAME_TOOL ?= install_name_tool
# A program finds a library by the install name that it was linked with. That is the path in dist/, until `make install` changes it.
shared_options = -dynamiclib -install_name '$(abspath $@)' -compatibility_version 1 -current_version 1.1 \
	-Wl,-headerpad_max_install_names -Wl,-exported_symbol,'_$(1)_*' -Wl,-dead_strip
# For rustc, which passes --as-needed by itself elsewhere.
ONLY_USED_LIBRARIES := -C link-arg=-Wl,-dead_strip_dylibs
whole_archive  = -Wl,-force_load,$(1)
set_install_name = $(INSTALL_NAME_TOOL) -id '$(LIBDIR)/$(2)' $(1)
find_library_in_libdir = $(INSTALL_NAME_TOOL) -change '$(abspath $(DIST)/$(REALNAME))' '$(LIBDIR)/$(REALNAME)' $(1)
else
SO       := so
soname    = lib$(1).so.0
realname  = lib$(1).so.0.0.1
shared_options = -shared -Wl,-soname,$(call soname,$(1)) -Wl,-z,relro,-z,now $(NO_UNDEFINED) -Wl,--gc-sections
whole_archive  = -Wl,--whole-archive $(1) -Wl,--no-whole-archive -Wl,--as-needed
STRIP_LINKED := --strip-unneeded
# The library's threads outlive a dlclose().
NO_UNLOAD := -Wl,-z,nodelete
endif

ifeq ($(SYSTEM),linux)
PRIVATE_LIBS := -lutil -lrt -lpthread -lm -ldl -lc
# Not on FreeBSD, where `environ` is the program's symbol.
NO_UNDEFINED := -Wl,-z,defs
# GNU ld must find the libraries that a shared library needs.
RPATH_LINK := -Wl,-rpath-link,$${libdir}
else ifeq ($(SYSTEM),freebsd)
PRIVATE_LIBS := -lexecinfo -lutil -lrt -lpthread -lm -lc
PKGCONFIGDIR ?= $(PREFIX)/libdata/pkgconfig
OBJCOPY ?= llvm-objcopy
endif
PKGCONFIGDIR ?= $(LIBDIR)/pkgconfig
OBJCOPY ?= objcopy
STRIP   ?= strip
