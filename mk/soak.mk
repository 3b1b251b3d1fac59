# The tests that take hours. The Makefile includes this file after mk/check.mk.
#
#   make soak                   all parts; PART=list prints their names
#   make soak PART=NAME         one part, as does `make soak-NAME`
#   make soak PART=cluster      mixed clusters in every assignment; ROWS=1,5-7 for the scenarios with these `row` markers
#   make soak PART=histories    histories of clusters under faults; EPISODES=240
#   make soak PART=oracle       an hour beside plain SQLite; ORACLE_SEED=N starts from another seed
#   make soak PART=go           go-dqlite's suites in full; GO=v2 for one release, GO='v2 v1' for some, GO=cowsql for go-cowsql
#   make soak PART=simulations  the simulations on new seeds, as does `make simulate`; MINUTES=30
#   make soak-once              each scenario function of the soak once, at a small size; SEED=N chooses the variants, ONLY=EXPRESSION narrows it
#
# Each folder of tests/system that has scenarios with the marker `soak` is a part, which runs those. It needs no line here.

# A line soak.NAME gives a part other paths and options. Without `-m soak`, the other scenarios run too, mostly with larger sizes.
soak.applications = tests/system/programs/real
soak.bindings     = tests/system/bindings -m soak --program='$(DIST)/dqlite-node' --numprocesses=1 -rP --size=writes=1000 --size=rounds=3
soak.cluster      = tests/system/interop/mixed -m soak $(if $(ROWS),-k '$(or $(ROW_NAMES),row_none)')
soak.file-systems = tests/system/limits
soak.histories    = tests/system/histories -m soak $(SERIAL) --size=episodes=$(EPISODES)
soak.hosts        = tests/system/hosts
soak.identity     = tests/system/identity tests/system/crash/test_identities.py
soak.incus        = tests/system/interop/test_incus.py --numprocesses=2
soak.machines     = tests/system/machines
soak.manual       = tests/system/manual -m soak --numprocesses=1
soak.operator     = tests/system/verify tests/system/operations --size=verifications=200 --size=steps=30
soak.oracle       = tests/system/oracle -m soak $(SERIAL) --seed=$(ORACLE_SEED)
soak.programs     = tests/system/interop/test_programs.py -m soak
soak.sessions     = tests/system/sessions --size=seconds=3600 --size=steps=100

EPISODES ?= 240
# ROWS as an expression for pytest, without the numbers that no scenario has.
ROW_NAMES = $(shell echo '$(ROWS)' | tr , '\n' | awk -F- '{ for (n = $$1 + 0; n <= $$NF + 0; n++) print n }' | \
	while read -r n; do grep -qF "mark.row($$n)" tests/system/interop/mixed/test_*.py && printf ' or row_%02d' $$n; done | cut -c5-)

soak-machines soak-operator: SEEDS := 20
# Each run has another seed.
soak-cluster soak-histories soak-sessions soak-programs: SEED = $$(date +%s)
# For the build of the last release.
soak-histories soak-once: export PROFILE := $(PROFILE)
# Words for tools/deps.
soak-applications: SOAK_TOOLS := applications
soak-bindings: SOAK_TOOLS := check languages
soak-file-systems soak-machines: SOAK_TOOLS := file-systems
soak-manual: SOAK_TOOLS := languages

# These parts are more than one run of pytest, and have a rule: below, in mk/dist.mk or in mk/platforms.mk.
RULED_PARTS := archive arm64 builds dist embedded go large package-source package-upgrade packages portable race simulations sqlite vfs
# Parts of other names run the scenarios of these folders; `make musl-test` those of static.
DIVIDED_FOLDERS := crash foreign interop limits operations static tls verify

LISTED_PARTS := $(patsubst soak.%,%,$(filter soak.%,$(.VARIABLES)))
SOAK_FOLDERS := $(if $(filter soak%,$(MAKECMDGOALS)),$(shell grep -rlw --include='*.py' 'mark\.soak' tests/system/*/ | cut -d/ -f3))
FOLDER_PARTS := $(filter-out $(LISTED_PARTS) $(RULED_PARTS) $(DIVIDED_FOLDERS),$(sort $(SOAK_FOLDERS)))
SOAK_PARTS   := $(sort $(FOLDER_PARTS) $(LISTED_PARTS) $(RULED_PARTS))

# Only the command line sets it.
PART := $(SOAK_PARTS)
UNKNOWN_PARTS = $(filter-out $(SOAK_PARTS) list,$(PART))
.PHONY: soak soak-list soak-once $(SOAK_PARTS:%=soak-%)
soak: $(if $(UNKNOWN_PARTS),,$(PART:%=soak-%))
	@:$(if $(UNKNOWN_PARTS),$(error PART: expected some of '$(SOAK_PARTS)', found '$(UNKNOWN_PARTS)'))

soak-list:
	@printf '%s\n' $(SOAK_PARTS)

$(addprefix soak-,$(FOLDER_PARTS) bindings): programs package-parts
$(addprefix soak-,$(FOLDER_PARTS) $(LISTED_PARTS)): soak-%: all
	$(if $(SOAK_TOOLS),@tools/deps $(SOAK_TOOLS))
	$(BUILD_NODE)
	$(SCENARIOS) $(or $(soak.$*),tests/system/$* -m soak)

BUILD_DIVERTING_VFS = $(BUILD_VFS) --features divert --target-dir '$(abspath $(TARGET))/divert'

# Finds the scenarios that fail every time. Those of one file run in turn, since some share a build folder or a server.
# The summary names each scenario with the marker `special_build`, and the command that runs it.
ONCE_SIZES := long=0 seconds=8 episodes=1 kills=2 ballast=32
soak-once: WORKERS := 3
soak-once: all programs package-parts
	@tools/deps check applications file-systems languages
	$(BUILD_DIVERTING_VFS)
	$(BUILD_NODE)
	$(SCENARIOS) --program='$(DIST)/dqlite-node' --once $(ONCE_SIZES:%=--size=%) --dist=loadfile --no-fold-skipped -vv $(if $(ONLY),-k '$(ONLY)')

soak-simulations: simulate

# Archives under many random faults, and in a real S3 server.
soak-archive: shared
	$(BUILD_NODE)
	DQLITE_TEST_ARCHIVE_SEEDS=300 $(FILTERED_TEST) --lib -- every_commit_in_the_window
	$(SCENARIOS) tests/system/archive -m check --seeds=20 --faults=20
	$(SCENARIOS) tests/system/archive -m soak --seeds=3 --faults=9 --numprocesses=1

# dqlite-embed: crates outside the checkout, which share a build folder; more of the oracle; more histories.
soak-embedded: shared programs package-parts
	$(BUILD_NODE)
	$(SCENARIOS) tests/system/embedded -m soak --numprocesses=1
	$(SCENARIOS) tests/system/embedded/test_histories.py -k 'not seeded_bug' --seeds=20

# Python's own tests of its sqlite3 module, and SQLAlchemy's of its dialect, each database in a cluster; programs of other languages; PowerDNS and
# Trac, and leaders killed under them; the same for a minute under small programs; Debian's programs beside dqlite-node.
soak-vfs: shared vfs
	@tools/deps languages
	$(BUILD_DIVERTING_VFS)
	$(BUILD_NODE)
	$(SCENARIOS) tests/system/programs/test_*.py --size=seconds=60 --size=kills=30
	$(SCENARIOS) tests/system/interop/test_server.py

soak-large:
	@$(MAKE) --no-print-directory large-test LARGE='--size=mib=10240 --size=memory=256 --size=seconds=1800'
	$(SCENARIOS) tests/system/crash -k ballast --numprocesses=0

soak-sqlite: sqlite-releases-test
	$(SQLITE_RELEASES) 3.34.0 3.37.1 3.45.3 3.50.4

soak-arm64: shared
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' tests/system/architecture arm64 '$(DIST)'

soak-go: shared
	DQLITE_TEST_FULL=1 go-dqlite-compat/run '$(abspath $(DIST))' $(GO)

soak-race: shared
	DQLITE_TEST_FULL=1 DQLITE_TEST_RACE=1 go-dqlite-compat/run '$(abspath $(DIST))' v3

# The packages as they are given out, in three releases of Debian.
soak-packages soak-package-upgrade: export DQLITE_TEST_LINTIAN := strict
soak-packages: deb
	$(SCENARIOS) tests/system/packages/test_upgrade.py tests/system/packages/test_cowsql.py --packages='$(DIST)/deb'
	@MAKE='$(MAKE)' PROFILE='$(PROFILE)' DQLITE_TEST_CINSTALL=yes tests/system/consumers.sh

# From the tarballs without a network, then lintian and autopkgtest.
soak-package-source: deps tarballs
	@tools/deps autopkgtest
	rm -rf '$(TARGET)/package-source' && mkdir -p '$(TARGET)'
	tests/system/packages/from-source dist/source '$(TARGET)/package-source'
	tests/system/packages/installed dist/source '$(TARGET)/package-source'

# apt upgrades the packages of the last release, with their data.
soak-package-upgrade: deb
	earlier=$$(PROFILE=dev tools/build-commit $(LAST_RELEASE) packages) && \
		{ [ -z "$$earlier" ] || $(SCENARIOS) tests/system/packages/test_from_release.py --earlier-packages="$$earlier/deb" --packages='$(DIST)/deb'; }
