//! Shared files of a simulated disk.

use std::fmt;
use std::io;
use std::ops::Range;

use super::{Fault, FaultFile, SimulatedDisk, refusal};
use crate::disk::{Disk, SharedDisk, SharedFile};

struct Shared {
    disk: SimulatedDisk,
    file: FaultFile,
}

impl SharedDisk for SimulatedDisk {
    fn share(&self, file: FaultFile) -> Box<dyn SharedFile> {
        Box::new(Shared { disk: self.clone(), file })
    }
}

impl SharedFile for Shared {
    fn try_read(&self, _offset: u64, _out: &mut [u8]) -> bool {
        false
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let len = self.disk.clone().read_at(&self.file, offset, out)?;
        if len == out.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn prefetch(&self, _bytes: Range<u64>) {}

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.clone().write_at(&mut self.file.clone(), offset, bytes)
    }

    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()> {
        let mut state = self.disk.state();
        let inode = state.inode(&self.file)?;
        let line = format!("punch_hole {} {bytes:?}", state.model.name(inode));
        let fault = state.begin(line)?;
        if matches!(fault, None | Some(Fault::PowerOff)) {
            state.model.punch_hole(inode, bytes);
        }
        fault.map_or(Ok(()), |fault| Err(refusal(fault)))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.clone().free_bytes()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.clone().set_len(&mut self.file.clone(), len)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.clone().sync(&mut self.file.clone())
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.file.fmt(f)
    }
}
