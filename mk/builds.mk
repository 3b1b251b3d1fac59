# Tests of the ways to build and install; tests/system/builds/README.md lists them. The Makefile includes this file after mk/soak.mk.
#
#   make builds             all of them; ONLY=EXPRESSION for some of the scenarios
#   make build-NAME-test    one of BUILDS below

BUILDS := alpine arch_linux cargo_c cargo_install cargo_library cargo_optimised cargo_workspace debian fedora gentoo yocto
BUILD_TESTS := $(BUILDS:%=build-%-test)
.PHONY: builds builds-test $(BUILD_TESTS)

builds:
	@$(SUBMAKE) PROFILE=test builds-test $(if $(ONLY),,install-test musl-short arm64-test)

soak-builds: builds

builds-test: all programs
	$(SCENARIOS) tests/system/builds tests/system/linking --numprocesses=0 -v $(if $(ONLY),-k '$(ONLY)')

$(BUILD_TESTS): build-%-test:
	$(SCENARIOS) tests/system/builds/test_recipes.py::test_$* --numprocesses=0
