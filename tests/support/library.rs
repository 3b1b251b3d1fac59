//! The C API as a shared and a static library, from the build that the tests link. So they have the seeded bugs.

use dqlite as _;
