//! The request LOAD, which replaces a database with the pages of an SQLite file.

/// The bit of the welcome's second word that offers the request.
pub const OFFERED: u64 = 8;

/// Flag: the database may have tables.
pub const REPLACE: u64 = 1;

/// Flag: no pages follow. The server only says whether it would take so many bytes now.
pub const DRY_RUN: u64 = 2;

/// The failure code for a file that exceeds one transaction: `SQLITE_TOOBIG`.
pub const TOO_LARGE: u64 = 18;

/// The failure code for a database that has tables, without [`REPLACE`]: `SQLITE_CONSTRAINT`.
pub const HAS_TABLES: u64 = 19;
