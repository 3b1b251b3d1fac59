//! Names of databases.

use crate::error::Error;

/// Servers close the connection at a longer name, without a word.
const NAME_BYTES_MAX: usize = 504;

/// Checks that a name is short enough for a server.
pub fn check_name(database: &[u8]) -> Result<(), Error> {
    match database.len() {
        ..=NAME_BYTES_MAX => Ok(()),
        found => Err(Error::Invalid(format!(
            "a database name of at most {NAME_BYTES_MAX} bytes expected, found one of {found}"
        ))),
    }
}
