//! Names of databases.

use dqlite_formats::protocol::request::DATABASE_NAME_BYTES_MAX as NAME_BYTES_MAX;

use crate::error::Error;

/// Checks that a name is short enough for a server, which would close the connection without a word.
pub fn check_name(database: &[u8]) -> Result<(), Error> {
    match database.len() {
        ..=NAME_BYTES_MAX => Ok(()),
        found => Err(Error::Invalid(format!(
            "a database name of at most {NAME_BYTES_MAX} bytes expected, found one of {found}"
        ))),
    }
}
