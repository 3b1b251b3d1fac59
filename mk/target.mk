# CARGO_BUILD_TARGET: builds for that target with the caller's tools, into the usual folder. Those that it does not name come from CC.

TARGET_SYSTEM := $(if $(findstring darwin,$(CALLERS_TARGET)),macos,$(if $(findstring freebsd,$(CALLERS_TARGET)),freebsd,linux))
ifneq ($(TARGET_SYSTEM),$(SYSTEM))
$(error CARGO_BUILD_TARGET=$(CALLERS_TARGET) is for another system: unset it, and use SYSTEM=$(TARGET_SYSTEM))
endif
ifneq ($(filter deb rpm $(MUSL_GOALS),$(MAKECMDGOALS)),)
$(error CARGO_BUILD_TARGET: unset it for `make $(MAKECMDGOALS)`, which chooses the target itself)
endif
override ARCH :=

tool_of_compiler = $(if $(filter default undefined,$(origin $(1))),$(shell $(CC) -print-prog-name=$(2) 2>/dev/null || echo $(2)),$($(1)))
LD      := $(call tool_of_compiler,LD,ld)
AR      := $(call tool_of_compiler,AR,ar)
OBJCOPY := $(call tool_of_compiler,OBJCOPY,objcopy)
STRIP   := $(call tool_of_compiler,STRIP,strip)

# The linker notices another processor, but not another C library.
ifneq ($(findstring -musl,$(CALLERS_TARGET)),)
CHECK_TOOLS = ! $(CC) $(CPPFLAGS) $(CFLAGS) -E -dM -include stdio.h -x c /dev/null | grep -qw __GLIBC__ || \
	{ echo 'make: CC compiles for glibc, but $(CALLERS_TARGET) needs a compiler for musl' >&2; exit 1; }
endif
