# ARCH=: builds for another architecture of Linux, one of tools/architectures. Sets the compilers and DIST for the Makefile.

MACHINE := $(shell tools/architectures --machine)
ARCH_ROW := $(if $(ARCH),$(shell tools/architectures '$(ARCH)'))
ARCH_NAME := $(or $(firstword $(ARCH_ROW)),$(ARCH),$(MACHINE))
# The cross tools are Debian's.
ARCH_OTHERS := $(if $(filter Linux,$(shell uname -s)),$(filter-out $(MACHINE),$(shell tools/architectures)))
ifeq ($(filter $(MACHINE) $(ARCH_OTHERS),$(ARCH_NAME)),)
# Other build systems leave their own ARCH in the environment.
ifneq ($(origin ARCH),environment)
$(error ARCH: expected $(MACHINE), which this machine is$(if $(ARCH_OTHERS),$(if ,,, or one of $(ARCH_OTHERS))), found '$(ARCH)')
endif
$(warning ignoring ARCH=$(ARCH) in the environment: building for $(MACHINE))
ARCH_NAME := $(MACHINE)
endif
override ARCH := $(ARCH_NAME)
ifneq ($(and $(MUSL_GOALS),$(filter-out amd64 arm64,$(ARCH))),)
$(error ARCH: expected amd64 or arm64 for a static build with musl, found '$(ARCH)')
endif
ifneq ($(ARCH),$(MACHINE))
# Debian's cross compiler, Rust's standard library for the target, and SQLite from the target's own packages.
CROSS := $(shell tools/cross $(ARCH))
ifeq ($(CROSS),)
$(error ARCH=$(ARCH): something that this needs is missing, see above)
endif
CC      := $(word 2,$(ARCH_ROW))-gcc
LD      := $(word 2,$(ARCH_ROW))-ld$(if $(filter armhf-dev armhf-test,$(ARCH)-$(PROFILE)), -T mk/armhf.ld)
AR      := $(word 2,$(ARCH_ROW))-ar
OBJCOPY := $(word 2,$(ARCH_ROW))-objcopy
STRIP   := $(word 2,$(ARCH_ROW))-strip
export CARGO_BUILD_TARGET := $(word 3,$(ARCH_ROW))
DIST    ?= dist/$(ARCH)$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
ARCH_CARGO := CARGO_TARGET_$(shell echo $(CARGO_BUILD_TARGET) | tr a-z- A-Z_)
export $(ARCH_CARGO)_LINKER := $(CC)
# How ffi-tests/run and cargo start programs.
export CC
export DQLITE_TEST_RUN := $(abspath tools/cross-run) $(CROSS)
export $(ARCH_CARGO)_RUNNER := $(DQLITE_TEST_RUN)
export PKG_CONFIG_LIBDIR := $(CROSS)/link/pkgconfig
# For libsqlite3-sys, which leaves pkg-config aside where SQLite is older than 3.45.3.
export SQLITE3_LIB_DIR := $(CROSS)/link/lib
endif
