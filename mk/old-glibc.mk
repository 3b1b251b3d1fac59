# OLD_GLIBC=: Zig compiles and links for ARCH with that release of glibc, whichever this machine has. mk/dist.mk adds SQLite.

export CARGO_BUILD_TARGET := $(word 3,$(shell tools/architectures '$(ARCH)'))
CROSS := $(shell tools/cross-system $(CARGO_BUILD_TARGET).$(OLD_GLIBC))
ifeq ($(CROSS),)
$(error make dist: something that this needs is missing, see above)
endif
override CC := $(CROSS)/cc
override AR := $(CROSS)/ar
export CC_$(subst -,_,$(CARGO_BUILD_TARGET)) := $(CC)
export AR_$(subst -,_,$(CARGO_BUILD_TARGET)) := $(AR)
# A flag, unlike Cargo's setting `linker`, does not reach build scripts where the target is this machine's.
export RUSTFLAGS += -C linker=$(CC)
