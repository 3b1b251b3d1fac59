//! A large commit: most of its pages go ahead of it, in requests that the leader can hold in memory.

use std::borrow::Cow;

use dqlite_wire::{Connection, Error};

use super::{ChangedPages, LeaderSession};
use crate::base::error::{VfsError, code};
use crate::base::{memory, overflow};
use crate::pages::Pages;

/// The bytes of pages in one request. Each costs a round trip.
const PART_BYTES: usize = 4 << 20;

/// The largest commit for a leader that takes it only in one request, and closes the connection if that is longer. On
/// 32-bit systems, the address space could not hold more.
const REQUEST_BYTES_MAX: usize = if usize::BITS == 32 { 1 << 29 } else { 1 << 30 };

/// Why a commit was not sent.
pub enum Unsent {
    Program(VfsError),
    Leader(Error),
}

impl LeaderSession {
    /// Returns the pages that the commit's own request has to carry.
    pub(super) fn stage<'a>(&mut self, pages: &'a ChangedPages) -> Result<Cow<'a, Pages>, Unsent> {
        if !pages.is_large() {
            return Ok(Cow::Borrowed(pages.in_memory()));
        }
        if !self.ask_before_commit(Connection::offers_stage)? {
            return read_all(pages).map(Cow::Owned).map_err(Unsent::Program);
        }
        let count = (PART_BYTES.min(overflow::memory_max()) / pages.page_size()).max(1);
        memory::check(count * pages.page_size()).map_err(Unsent::Program)?;
        let mut images = vec![0; count * pages.page_size()];
        let mut rest = pages.numbers().filter(|page| *page != 1).peekable();
        while rest.peek().is_some() {
            let numbers: Vec<_> = rest.by_ref().take(count).collect();
            images.truncate(numbers.len() * pages.page_size());
            pages.read(&numbers, &mut images).map_err(Unsent::Program)?;
            self.ask_before_commit(|leader| leader.stage_pages(&numbers, &images))?;
        }
        Ok(Cow::Owned(only_first(pages)))
    }

    fn ask_before_commit<T>(
        &mut self,
        request: impl FnOnce(&mut Connection) -> Result<T, Error>,
    ) -> Result<T, Unsent> {
        self.connection.ask(request).ok_or_else(|| Unsent::Program(self.lost()))?.map_err(Unsent::Leader)
    }
}

pub(super) fn only_first(pages: &ChangedPages) -> Pages {
    pages.first().map(|first| (1, first.into())).into_iter().collect()
}

fn read_all(pages: &ChangedPages) -> Result<Pages, VfsError> {
    let bytes = pages.len() as u64 * (pages.page_size() + size_of::<u32>()) as u64;
    if bytes >= REQUEST_BYTES_MAX as u64 {
        let text = format!(
            "transaction too large: expected less than {REQUEST_BYTES_MAX} bytes of changed pages, found {bytes}: \
             the leader runs release 11; upgrade it, or change the rows in several transactions"
        );
        return Err(VfsError::new(code::FULL, text));
    }
    let copy =
        |(page, image): (u32, Cow<'_, [u8]>)| memory::check(image.len()).map(|()| (page, image.into()));
    pages.images().map(|image| image.and_then(copy)).collect()
}
