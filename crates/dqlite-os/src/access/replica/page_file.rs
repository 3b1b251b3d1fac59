//! A node's page file, as another process reads it.
//!
//! The process opens the file itself, so it needs the same rights as for any file of the data directory.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use dqlite_formats::cluster::names::PAGES;
use rustix::fs::{Mode, OFlags};

use crate::access::file::AccessFile;
use crate::platform;

/// Block `n` has the addresses of so many pages, from page `n * ADDRESSES_PER_BLOCK` on.
///
/// An address is a little-endian word, with the slot in its upper half and the checksum of the image in the lower one. It is
/// 0 for a page that is not in the file. A slot is as large as a page.
pub const ADDRESSES_PER_BLOCK: u32 = 512;

pub struct PageFileReader(File);

impl PageFileReader {
    /// Opens the file of the run whose socket has this name.
    pub fn open(directory: &Path, run: &str) -> io::Result<Self> {
        // Root may be in another user's directory, so this follows no link, and waits for no pipe.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
        let file = File::from(rustix::fs::open(directory.join(PAGES), flags, Mode::empty())?);
        // The path may have come to lead to another node's directory, or to a copy.
        let (access, _) = AccessFile::read(directory)?;
        if access.socket == run && access.belongs_to(directory)? && file.metadata()?.is_file() {
            Ok(Self(file))
        } else {
            Err(ErrorKind::NotFound.into())
        }
    }

    /// Copies a slot that is in the system's cache, and returns whether it was. Where the system cannot tell, the slot is read
    /// only if the caller `may_wait` for the disk.
    pub fn read(&self, slot: u32, out: &mut [u8], may_wait: bool) -> bool {
        let offset = u64::from(slot) * out.len() as u64;
        platform::read_cached(&self.0, offset, out)
            .unwrap_or_else(|| may_wait && self.0.read_exact_at(out, offset).is_ok())
    }
}
