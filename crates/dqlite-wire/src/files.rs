//! Streams a dump, as whole files or in parts, because a database may be larger than the client's memory.

use std::io::{self, Read, Write};

use dqlite_formats::protocol::Part;

use crate::codec::{WORD, answer};
use crate::connection::Connection;
use crate::error::Error;

/// The longest file name. A database name has at most 504 bytes.
const NAME_BYTES_MAX: usize = 1024;

/// Bytes that are read and written at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// The files of a dump, one after the other.
pub struct Files {
    connection: Connection,
    count: u64,
    /// Bytes of the message that were not read yet.
    left: u64,
    /// Bytes of the file that [`Files::next_file`] returned last and that were not read yet.
    file_left: u64,
}

impl Files {
    pub(crate) fn new(mut connection: Connection) -> Result<Self, Error> {
        let (kind, _, length) = connection.header()?;
        if kind == answer::FAILURE {
            return Err(connection.rest_of_failure(length));
        }
        if kind != answer::FILES || length < WORD as u64 {
            let expected = answer::FILES;
            return Err(connection.malformed(format!("type {expected}, found {kind} with {length} bytes")));
        }
        let count = u64::from_le_bytes(connection.word()?);
        Ok(Self { connection, count, left: length - WORD as u64, file_left: 0 })
    }

    /// Returns the name and length of the next file. [`Files::copy_to`] reads its content.
    pub fn next_file(&mut self) -> Result<Option<(String, u64)>, Error> {
        if self.file_left > 0 {
            self.copy_to(&mut io::sink()).map_err(CopyError::into_error)?;
        }
        if self.count == 0 {
            return if self.left == 0 { Ok(None) } else { Err(self.wrong("the end of the files")) };
        }
        self.count -= 1;
        let name = read_name(|| self.word())?.ok_or_else(|| self.wrong("a name of a file"))?;
        let length = u64::from_le_bytes(self.word()?);
        if length > self.left {
            return Err(self.wrong("the length of a file within the message"));
        }
        self.file_left = length;
        Ok(Some((String::from_utf8_lossy(&name).into_owned(), length)))
    }

    /// Writes the file's bytes to `out`.
    pub fn copy_to(&mut self, out: &mut dyn Write) -> Result<(), CopyError> {
        let before = self.file_left;
        let copied = copy(&mut self.connection, &mut self.file_left, out);
        self.left -= before - self.file_left;
        copied
    }

    fn word(&mut self) -> Result<[u8; WORD], Error> {
        match self.left.checked_sub(WORD as u64) {
            Some(left) => self.left = left,
            None => return Err(self.wrong("another file")),
        }
        self.connection.word()
    }

    fn wrong(&self, expected: &str) -> Error {
        self.connection.malformed(format!("expected {expected}, found {} bytes", self.left))
    }
}

/// Writes the next `left` bytes of an answer to `out`, and counts them down.
fn copy(connection: &mut Connection, left: &mut u64, out: &mut dyn Write) -> Result<(), CopyError> {
    let mut chunk = vec![0; usize::try_from(*left).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES)];
    while *left > 0 {
        let wanted = usize::try_from(*left).unwrap_or(CHUNK_BYTES).min(chunk.len());
        let buffer = chunk.part_mut(..wanted);
        let read = match connection.stream().read(buffer) {
            Ok(0) => return Err(CopyError::Server(connection.closed())),
            Ok(read) => read,
            Err(error) => return Err(CopyError::Server(connection.io(error))),
        };
        *left -= read as u64;
        out.write_all(buffer.part(..read)).map_err(CopyError::Out)?;
    }
    Ok(())
}

/// Reads a NUL-terminated name word by word. Returns `None` if it is too long.
fn read_name(mut word: impl FnMut() -> Result<[u8; WORD], Error>) -> Result<Option<Vec<u8>>, Error> {
    let mut name = Vec::new();
    while name.len() < NAME_BYTES_MAX {
        name.extend(word()?);
        if let Some(end) = name.iter().position(|byte| *byte == 0) {
            name.truncate(end);
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Which end of a copy failed.
#[derive(Debug)]
pub enum CopyError {
    Server(Error),
    Out(io::Error),
}

impl CopyError {
    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::Server(error) => error,
            Self::Out(error) => Error::Invalid(error.to_string()),
        }
    }
}

impl std::fmt::Display for CopyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Server(error) => error.fmt(f),
            Self::Out(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for CopyError {}

/// A consistent dump of databases, in parts. The parts of one database arrive together, in an order that the server
/// chooses.
pub struct Parts {
    connection: Connection,
    /// Bytes of the message that were not read yet.
    left: u64,
}

impl Parts {
    pub(crate) fn new(connection: Connection) -> Self {
        Self { connection, left: 0 }
    }

    /// Returns the database and offset of the next part. [`Parts::copy_to`] reads its content.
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
                let name = read_name(|| self.word())?;
                let name = name.ok_or_else(|| self.connection.malformed("expected a name".to_owned()))?;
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
            None => return Err(self.connection.malformed("expected a longer part".to_owned())),
        }
        self.connection.word()
    }
}
