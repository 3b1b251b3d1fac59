//! The data directory as a scrub sees it: read-only, paced, and bypassing the system's cache where that is
//! possible.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::time::Duration;

use super::Pace;
use crate::disk::{Disk, RealDisk, is_no_space};
use crate::format::names::FileName;
use crate::platform;

pub(super) struct PacedDisk<'a> {
    disk: RealDisk,
    pace: &'a Pace,
    /// The last error that was caused by a lack of resources, not by a damaged file.
    shortage: Option<String>,
}

impl<'a> PacedDisk<'a> {
    pub fn new(disk: RealDisk, pace: &'a Pace) -> Self {
        Self { disk: disk.read_only(), pace, shortage: None }
    }

    /// Fails if the errors so far are not evidence of damage: the task is cancelled, or the process lacked
    /// descriptors or memory.
    pub fn check_conclusive(&self) -> io::Result<()> {
        self.pace.pause(Duration::ZERO)?;
        self.shortage.clone().map_or(Ok(()), |text| Err(io::Error::other(text)))
    }

    fn note(&mut self, error: &io::Error) {
        if is_no_space(error) || error.kind() == ErrorKind::OutOfMemory {
            self.shortage = Some(error.to_string());
        }
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for PacedDisk<'_> {
    type File = File;

    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        self.disk.list().inspect_err(|error| self.note(error))
    }

    fn open(&mut self, name: &str) -> io::Result<File> {
        self.check_conclusive()?;
        let file = self.disk.open(name).inspect_err(|error| self.note(error))?;
        // The page file and open segments stay cached: evicting them would slow clients down.
        if let FileName::Closed(..) | FileName::SnapshotData(_) | FileName::SnapshotMeta(_) =
            FileName::parse(name)
        {
            platform::drop_cached(&file);
        }
        Ok(file)
    }

    fn read_at(&mut self, file: &File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.disk.read_at(file, offset, buf).inspect_err(|error| self.note(error))?;
        self.pace.advance(len as u64).map(|()| len)
    }

    fn create(&mut self, _: &str) -> io::Result<File> {
        read_only()
    }

    fn write_at(&mut self, _: &mut File, _: u64, _: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn set_len(&mut self, _: &mut File, _: u64) -> io::Result<()> {
        read_only()
    }

    fn preallocate(&mut self, _: &mut File, _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync(&mut self, _: &mut File) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&mut self) -> io::Result<()> {
        read_only()
    }

    fn rename(&mut self, _: &str, _: &str) -> io::Result<()> {
        read_only()
    }

    fn unlink(&mut self, _: &str) -> io::Result<()> {
        read_only()
    }
}
