//! Links the C API of `dqlite-lib` into the libraries that cargo-c builds.

use dqlite as _;
