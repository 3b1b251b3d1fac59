//! Evicted pages: reads for dumps and large transactions, on a thread of their own.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crossbeam_channel::{Sender, unbounded};

use super::{EventLoop, LoopHandle, Message};
use crate::base::{PageNo, Time};
use crate::engine::proposer::{StagedRead, StagedResult};
use crate::engine::{ConnectionId, DatabaseId};
use crate::pages::{Page, PageError, Version};
use crate::runtime::os::threads;
use crate::storage::page_file::PageFile;

/// Pages that a client's dump needs next.
#[derive(Debug)]
pub(super) struct PagesWanted {
    pub(super) conn: ConnectionId,
    pub(super) db: DatabaseId,
    pub(super) version: Arc<Version>,
    pub(super) pages: Vec<PageNo>,
}

/// Work for the thread that reads pages.
#[derive(Debug)]
pub(super) enum PageRead {
    Dump(PagesWanted),
    Staged(StagedRead),
}

impl EventLoop {
    /// The page file, for another thread.
    pub(super) fn page_file(&self) -> Option<Arc<PageFile>> {
        self.page_file.as_ref().map(|handle| Arc::clone(&handle.0))
    }

    /// Reads pages for a dump.
    pub(super) fn read_pages(&mut self, wanted: PagesWanted, now: Time) {
        let conn = wanted.conn;
        let of = (wanted.db, wanted.version.seq());
        if let Err(text) = self.send_to_reader(PageRead::Dump(wanted)) {
            log::warn!("dump of client {}: {text}", conn.0);
            self.core.handle_pages_read(conn, of, Err(PageError(text)), now);
        }
    }

    pub(super) fn read_staged(&mut self, read: StagedRead, now: Time) {
        let of = read.of();
        if let Err(text) = self.send_to_reader(PageRead::Staged(read)) {
            self.core.handle_staged_read(StagedResult { of, pages: Err(PageError(text)) }, now);
        }
    }

    /// The thread starts with the first request, and keeps running.
    fn send_to_reader(&mut self, read: PageRead) -> Result<(), String> {
        let reader = self.sockets.page_reader.take().map_or_else(|| start(self.handle.clone()), Ok)?;
        reader.send(read).map_err(|_| "the thread that reads pages is gone".to_owned())?;
        self.sockets.page_reader = Some(reader);
        Ok(())
    }
}

impl PageRead {
    /// The version is dropped before the event loop continues, or the loop would have to copy the tree nodes that it
    /// shares.
    fn run(self) -> Message {
        let panicked = |_| PageError("the thread panicked".to_owned());
        match self {
            Self::Dump(PagesWanted { conn, db, version, pages }) => {
                let result =
                    catch_unwind(AssertUnwindSafe(|| read(&version, &pages))).map_err(panicked).flatten();
                Message::PagesRead { conn, of: (db, version.seq()), result }
            }
            Self::Staged(read) => {
                let of = read.of();
                let pages = catch_unwind(AssertUnwindSafe(|| read.run().pages)).map_err(panicked).flatten();
                Message::StagedRead(StagedResult { of, pages })
            }
        }
    }
}

fn start(handle: LoopHandle) -> Result<Sender<PageRead>, String> {
    let (sender, wanted) = unbounded::<PageRead>();
    let serve = move || wanted.into_iter().for_each(|read| handle.deliver(read.run()));
    let started = threads::start("dqlite-dump", serve);
    started.map(|_| sender).map_err(|error| format!("no thread to read pages: {error}"))
}

fn read(version: &Version, pages: &[PageNo]) -> Result<Vec<(PageNo, Page)>, PageError> {
    let read = |no: &PageNo| Some(version.scan(*no).transpose()?.map(|page| (*no, Page::clone(&page))));
    pages.iter().filter_map(read).collect()
}
