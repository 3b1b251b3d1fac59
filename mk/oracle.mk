# Random transactions with plain SQLite as the oracle: see docs/internals/testing.md.
#   make oracle-test    a minute, from the commit's seed on
#   make soak-oracle    an hour; ORACLE_SEED=N starts from another seed

.PHONY: oracle-test soak-oracle
ORACLE = tests/system/oracle/run '$(DIST)'
ORACLE_OLDEST := 3.34.0
ORACLE_NEWEST := 3.53.4
ORACLE_SEED ?= $(SEED)

oracle-test: shared
	$(ORACLE) --seconds 30 --seed $(ORACLE_SEED) --self-test
	$(ORACLE) --seconds 15 --seed $(ORACLE_SEED) --sqlite $(ORACLE_OLDEST)
	$(ORACLE) --seconds 15 --seed $(ORACLE_SEED) --sqlite $(ORACLE_NEWEST)

soak-oracle: shared
	status=0; for sqlite in '' '--sqlite $(ORACLE_OLDEST)' '--sqlite $(ORACLE_NEWEST)'; do \
		$(ORACLE) --seconds 1200 --seed $(ORACLE_SEED) --keep-going $$sqlite || status=1; \
	done; exit $$status
