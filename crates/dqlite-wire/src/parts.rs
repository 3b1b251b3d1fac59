//! Parts of databases, which a server sends in the order that suits it.

use std::io::{self, Write};

use crate::codec::{WORD, answer};
use crate::connection::Connection;
use crate::error::Error;
use crate::files::{CopyError, copy, name_of};

/// Databases as of one moment, in parts. Those of one database follow each other, in any order.
pub struct Parts {
    connection: Connection,
    /// Bytes of the message that were not read yet.
    left: u64,
}

impl Parts {
    pub(crate) fn new(connection: Connection) -> Self {
        Self { connection, left: 0 }
    }

    /// Database and offset of the next part, whose bytes [`Parts::copy_to`] gives.
    pub fn next_part(&mut self) -> Result<Option<(String, u64)>, Error> {
        let part = self.next_part_exactly()?;
        Ok(part.map(|(name, offset)| (String::from_utf8_lossy(&name).into_owned(), offset)))
    }

    /// As [`Self::next_part`], with the name as the server has it, which need not be UTF-8.
    pub fn next_part_exactly(&mut self) -> Result<Option<(Vec<u8>, u64)>, Error> {
        if self.left > 0 {
            self.copy_to(&mut io::sink()).map_err(CopyError::into_error)?;
        }
        let (kind, _, length) = self.connection.header()?;
        self.left = length;
        match kind {
            answer::EMPTY => self.word().map(|_| None),
            answer::PART => {
                let name = name_of(|| self.word())?;
                let name = name.ok_or_else(|| self.connection.malformed("a name expected".to_owned()))?;
                Ok(Some((name, u64::from_le_bytes(self.word()?))))
            }
            answer::FAILURE => Err(self.connection.rest_of_failure(length)),
            kind => Err(self.connection.malformed(format!("type {}, found {kind}", answer::PART))),
        }
    }

    /// Writes the part's bytes to `out`.
    pub fn copy_to(&mut self, out: &mut dyn Write) -> Result<(), CopyError> {
        copy(&mut self.connection, &mut self.left, out)
    }

    fn word(&mut self) -> Result<[u8; WORD], Error> {
        match self.left.checked_sub(WORD as u64) {
            Some(left) => self.left = left,
            None => return Err(self.connection.malformed("a longer part expected".to_owned())),
        }
        self.connection.word()
    }
}
