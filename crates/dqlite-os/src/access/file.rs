//! The access file. Its lines are a version, the socket's name, the token, the directory's device and inode, and the
//! node's address.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlite_formats::cluster::names::ACCESS;
use rustix::fs::{Mode, OFlags};

use super::message::AccessToken;

const VERSION: &str = "dqlite-access 1";

/// Limit for this file and for lists of members.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The contents of the file.
pub struct AccessFile {
    /// The `NAME` of `@NAME`.
    pub socket: String,
    pub token: AccessToken,
    /// Distinguishes the node's directory from its copies.
    directory: String,
    pub address: String,
}

impl AccessFile {
    /// Creates the contents, with a new token.
    pub fn new(directory: &Path, socket: String, address: &str) -> io::Result<Self> {
        Ok(Self {
            socket,
            token: AccessToken::random()?,
            directory: identity(directory)?,
            address: address.to_owned(),
        })
    }

    /// The contents, and the user that owns the file.
    pub fn read(directory: &Path) -> io::Result<(Self, u32)> {
        let (text, owner) = read_regular(&directory.join(ACCESS))?;
        Ok((Self::decode(&text).ok_or(io::ErrorKind::InvalidData)?, owner))
    }

    /// The file itself. A node deletes it when it stops, and the next node before it starts.
    pub fn open(directory: &Path) -> io::Result<File> {
        open_regular(&directory.join(ACCESS))
    }

    pub fn decode(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.splitn(5, '\n');
        lines.next().filter(|version| *version == VERSION)?;
        Some(Self {
            socket: lines.next()?.to_owned(),
            token: AccessToken::parse(lines.next()?)?,
            directory: lines.next()?.to_owned(),
            address: lines.next()?.to_owned(),
        })
    }

    /// Whether the file was written into this very directory.
    pub fn belongs_to(&self, directory: &Path) -> io::Result<bool> {
        Ok(identity(directory)? == self.directory)
    }

    pub fn encode(&self) -> String {
        let Self { socket, token, directory, address } = self;
        format!("{VERSION}\n{socket}\n{}\n{directory}\n{address}\n", token.as_str())
    }
}

fn identity(directory: &Path) -> io::Result<String> {
    fs::metadata(directory).map(|found| format!("{}:{}", found.dev(), found.ino()))
}

/// Opens a regular file for reading. Root may be in another user's directory, so this follows no link, and waits for
/// no pipe.
pub fn open_regular(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let found = file.metadata()?;
    if found.is_file() && found.len() <= FILE_BYTES_MAX {
        Ok(file)
    } else {
        Err(io::Error::other("expected a regular file of at most 1 MiB"))
    }
}

/// The text and the owner of a small file.
pub fn read_regular(path: &Path) -> io::Result<(String, u32)> {
    let file = open_regular(path)?;
    // An empty buffer would be filled with several small reads.
    let mut text = String::with_capacity(1024);
    (&file).take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    Ok((text, file.metadata()?.uid()))
}
