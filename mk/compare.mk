# Costs and outcomes beside the last release; tests/system/comparison/accepted.txt has the rules. The Makefile includes this file after mk/check.mk.
#
#   make compare-release    builds the last release, and runs the same lives on both; COMPARE='--only web' for one, EARLIER=BUILD for another build
#   make compare-record     records this build's counts for the quick form, as those of the last release; `make release` calls it

# Only the command line sets these.
EARLIER := $(LAST_RELEASE)
COMPARE :=
COMPARISON = PROFILE=$(LIBRARY_PROFILE) tests/system/comparison/run

.PHONY: compare-release compare-builds compare-record record-counts
# Without optimisation, unless PROFILE is given.
compare-release:
	@$(SUBMAKE) $(if $(filter file,$(origin PROFILE)),PROFILE=dev) compare-builds

compare-builds: shared programs
	$(COMPARISON) $(COMPARE) '$(DIST)' '$(EARLIER)'

# On the build that `make check-all` tests.
compare-record:
	@$(SUBMAKE) PROFILE=test record-counts

record-counts: shared programs
	$(COMPARISON) --release '$(DIST)'
