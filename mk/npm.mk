# The Node.js package. The Makefile includes this file after mk/bindings.mk.
#
#   make npm                  the package, with the loadable library and dqlite-node
#   make soak PART=bindings   as root: Django under gunicorn, and Drizzle, on one machine and on three that lose power in turn

.PHONY: npm
npm: programs package-parts
	tools/npm-package $(if $(CROSS),--target=$(RUST_TARGET)) $(DIST)/$(LOADABLE) $(DIST)/dqlite-node $(DIST)/crates.txt $(DIST)

soak-bindings: deps programs package-parts
	@tools/deps languages
	$(SCENARIOS) --program='$(DIST)/dqlite-node' tests/system/bindings -m soak --numprocesses=1 -rP --size=writes=1000 --size=rounds=3
