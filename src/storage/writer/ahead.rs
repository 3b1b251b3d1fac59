//! Preparation: finalises full segments and prepares the next one before an append needs it.

use super::DirectoryWriter;
use crate::base::Resource;
use crate::disk::Disk;
use crate::storage::io::StorageError;
use crate::storage::segment_file::Preparation;

impl<D: Disk> DirectoryWriter<D> {
    /// Whether preparation has work: a full segment to finalise, or the next one to prepare.
    pub fn wants_preparation(&self) -> bool {
        let prepared = self.preparation.as_ref().is_some_and(Preparation::is_done);
        !self.closing.is_empty() || (self.in_preparation.is_none() && !prepared)
    }

    /// Finalises the last full segment, and returns the preparation of the next one, for a thread with a
    /// [`Disk`] of its own, so that zeroing never delays an append. `None` when there is nothing to prepare.
    /// The first call may precede the first append.
    ///
    /// # Errors
    /// A full disk is reported, but does no harm here.
    pub fn take_preparation(&mut self) -> Result<Option<Preparation<D::File>>, StorageError> {
        self.begin()?;
        self.finish_closing()?;
        if self.in_preparation.is_some() || self.preparation.as_ref().is_some_and(Preparation::is_done) {
            return Ok(None);
        }
        let preparation = self.next_preparation()?;
        self.in_preparation = Some(preparation.name().to_owned());
        Ok(Some(preparation))
    }

    /// Takes back what [`DirectoryWriter::take_preparation`] returned, finished or not.
    pub fn give_back(
        &mut self,
        preparation: Preparation<D::File>,
        outcome: Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if let Err(StorageError::Failed { text }) = outcome {
            return Err(self.io.fail(text));
        }
        if self.in_preparation.as_deref() == Some(preparation.name()) && self.preparation.is_none() {
            self.in_preparation = None;
            self.preparation = Some(preparation);
            return Ok(());
        }
        // It is not needed any more.
        self.io.unlink(preparation.name())
    }

    /// Writes a step of zeros into the segment in use, unless its next `bytes` are already zeroed. This is for a
    /// segment that was prepared without zeros. The next append syncs them.
    ///
    /// # Errors
    /// A full disk is not an error here.
    pub fn zero_ahead(&mut self, bytes: u64) -> Result<(), StorageError> {
        if !self.config.prewrite {
            return Ok(());
        }
        let Some(current) = &mut self.current else { return Ok(()) };
        match current.zero_ahead(&mut self.io, bytes) {
            Err(StorageError::NoSpace { .. }) => Ok(()),
            done => done,
        }
    }

    /// The preparation of the next segment, if it leaves enough space for the writes that come before it is needed. A
    /// preparation that found no space the last time is treated as if it had not begun.
    fn next_preparation(&mut self) -> Result<Preparation<D::File>, StorageError> {
        if let Some(reserved) = self.preparation.take_if(|begun| begun.is_reserved()) {
            return Ok(reserved);
        }
        let free = self.io.free_bytes();
        if self.is_unreserved || (free > 0 && free / 2 < self.segment_len()) {
            return Err(StorageError::NoSpace {
                lacks: Resource::DiskSpace,
                text: format!("{free} bytes are free, and kept for entries"),
            });
        }
        Ok(self.preparation.take().unwrap_or_else(|| self.new_preparation()))
    }

    pub(super) fn new_preparation(&mut self) -> Preparation<D::File> {
        self.counter += 1;
        Preparation::new(self.counter, self.segment_len(), self.config.prewrite)
    }

    pub(super) fn drop_preparation(&mut self) -> Result<(), StorageError> {
        if let Some(name) = self.in_preparation.take() {
            self.io.unlink(&name)?;
        }
        if let Some(preparation) = &self.preparation {
            if preparation.is_begun() {
                let name = preparation.name().to_owned();
                self.io.unlink(&name)?;
            }
            self.preparation = None;
        }
        Ok(())
    }
}
