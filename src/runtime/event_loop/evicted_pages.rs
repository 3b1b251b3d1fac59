//! Evicted pages: reads for dumps on a thread of their own.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crossbeam_channel::{Sender, unbounded};

use super::{EventLoop, LoopHandle, Message};
use crate::base::{PageNo, Time};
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

impl EventLoop {
    /// The page file, for another thread.
    pub(super) fn page_file(&self) -> Option<Arc<PageFile>> {
        self.page_file.as_ref().map(|handle| Arc::clone(&handle.0))
    }

    /// Reads pages for a dump. The thread starts with the first request, and keeps running.
    pub(super) fn read_pages(&mut self, wanted: PagesWanted, now: Time) {
        let conn = wanted.conn;
        let of = (wanted.db, wanted.version.seq());
        let reader = match self.sockets.page_reader.take() {
            Some(reader) => Ok(reader),
            None => start(self.handle.clone()),
        };
        let sent = reader.and_then(|reader| {
            let sent = reader.send(wanted).map_err(|_| "the thread that reads pages is gone".to_owned());
            sent.map(|()| self.sockets.page_reader = Some(reader))
        });
        if let Err(text) = sent {
            log::warn!("dump of client {}: {text}", conn.0);
            self.core.handle_pages_read(conn, of, Err(PageError(text)), now);
        }
    }
}

fn start(handle: LoopHandle) -> Result<Sender<PagesWanted>, String> {
    let (sender, wanted) = unbounded::<PagesWanted>();
    let serve = move || {
        for PagesWanted { conn, db, version, pages } in wanted {
            let read = catch_unwind(AssertUnwindSafe(|| read(&version, &pages)));
            let result = read.unwrap_or_else(|_| Err(PageError("the thread panicked".to_owned())));
            let of = (db, version.seq());
            // Drop the version before the event loop continues, or the loop would have to copy the tree nodes
            // that it shares.
            drop(version);
            handle.deliver(Message::PagesRead { conn, of, result });
        }
    };
    let started = threads::start("dqlite-dump", serve);
    started.map(|_| sender).map_err(|error| format!("no thread to read pages: {error}"))
}

fn read(version: &Version, pages: &[PageNo]) -> Result<Vec<(PageNo, Page)>, PageError> {
    let read = |no: &PageNo| Some(version.scan(*no).transpose()?.map(|page| (*no, Page::clone(&page))));
    pages.iter().filter_map(read).collect()
}
