//! Links the C API of `dqlite-lib` into the libraries that Cargo and cargo-c build.

use dqlite as _;
