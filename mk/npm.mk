# The Node.js package. The Makefile includes this file after mk/bindings.mk.
#
#   make npm    the package, with the loadable library and dqlite-node

.PHONY: npm
npm: programs package-parts
	tools/npm-package $(if $(CARGO_BUILD_TARGET),--target=$(RUST_TARGET)) $(DIST)/$(LOADABLE) $(DIST)/dqlite-node $(DIST)/crates.txt $(DIST)
