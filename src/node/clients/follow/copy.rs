//! The copy that starts a stream: one pass over the pages of all selected databases, which pins no version.
//!
//! Invariant: pages are taken only while the client has all applied entries, and reach it before any later entry. So
//! each page that it has is current, and after the last one it has the state at its position.
//!
//! Free pages may have erased rows, so a client that names its databases gets them blanked, as in a dump. An entry that takes
//! such a page into use has its whole image. An archive is compared with the cluster, and gets all pages as they are.

use std::collections::VecDeque;
use std::sync::Arc;

use super::stream::{BATCH_BYTES, Selection};
use crate::base::{PageNo, VersionSeq};
use crate::codec::client::follow::{IMAGE_BYTES_MAX, Record};
use crate::codec::client::{Failure, failure};
use crate::engine::{ConnectionId, DatabaseId, Databases};
use crate::node::clients::context::Context;
use crate::node::effect::Effect;
use crate::pages::{Freelist, Page, PageError, Version, View, page1};

/// Consecutive pages of one version.
struct PageRun {
    version: (DatabaseId, VersionSeq),
    name: Vec<u8>,
    page_size: u32,
    page_count: u32,
    /// `None` while evicted ones are being read. Pages that were never written are missing.
    pages: Option<Result<Vec<(PageNo, Page)>, PageError>>,
}

/// The progress of the copy with which a stream starts.
pub(super) struct InitialCopy {
    conn: ConnectionId,
    /// The databases that existed at the start. Later ones reach the client through their entries.
    waiting: VecDeque<DatabaseId>,
    /// The last page of the first database that was taken.
    taken: u32,
    run: Option<PageRun>,
    blanks: bool,
    /// The name of the first database, and its free pages when its copy began. Until the freelist is
    /// completely read, each `run` holds one of its pages, and is not sent.
    free: Option<(Vec<u8>, Freelist)>,
}

impl InitialCopy {
    /// The copy, and its size in bytes if nothing changes meanwhile.
    pub fn new(conn: ConnectionId, selection: &Selection, databases: &Databases) -> (Self, u64) {
        let selected = || databases.iter().filter(|(_, state)| selection.contains(state.database.name()));
        let bytes = selected().map(|(_, state)| state.committed_bytes()).sum();
        let waiting = selected().map(|(db, _)| db).collect();
        (Self { conn, waiting, taken: 0, run: None, blanks: !selection.is_all(), free: None }, bytes)
    }

    pub fn is_reading(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.pages.is_none())
    }

    pub fn handle_read(
        &mut self,
        version: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
    ) {
        if let Some(run) = self.run.as_mut().filter(|run| run.version == version && run.pages.is_none()) {
            run.pages = Some(result);
        }
    }

    /// Notes a page of an entry that is about to be sent, so that it is no longer blanked as free.
    pub fn handle_written(&mut self, database: &[u8], no: PageNo) {
        if let Some((_, free)) = self.free.as_mut().filter(|(name, _)| name == database) {
            free.note_written(no);
        }
    }

    /// Appends the pages that were taken. Returns `false` while they are being read: no entry may overtake them.
    pub fn write_taken(&mut self, out: &mut Vec<u8>) -> Result<bool, Failure> {
        let Some(run) = &self.run else { return Ok(true) };
        let Some(pages) = &run.pages else { return Ok(false) };
        let pages = pages.as_ref().map_err(|_| failure::UNREADABLE)?;
        let is_empty = |first: &Page| page1::is_base(first.as_slice()) || page1::is_marker(first.as_slice());
        // A database that was only opened, or is deleted, does not exist for the client.
        let exists = run.page_count > 1 || pages.first().is_some_and(|(_, first)| !is_empty(first));
        if let Some((_, free)) = self.free.as_mut().filter(|(_, free)| free.wanted().is_some()) {
            free.read_wanted(pages.first().map(|(_, page)| page.as_slice()));
        } else if exists {
            let name = run.name.as_slice();
            let page_size = run.page_size;
            Record::Database { name, page_size, page_count: Some(run.page_count) }.encode(out);
            if !pages.is_empty() {
                Record::encode_pages_head(out, pages.iter().map(|(no, _)| no.0), page_size as usize);
                for (no, page) in pages {
                    let blanked = self.free.as_ref().map(|(_, free)| free.blank(*no, page.clone()));
                    out.extend_from_slice(blanked.as_ref().unwrap_or(page).as_slice());
                }
            }
        }
        self.run = None;
        Ok(true)
    }

    /// Appends current pages until the batch is full or a read is needed. Returns whether the copy is complete.
    pub fn write(&mut self, out: &mut Vec<u8>, node: &mut Context<'_>) -> Result<bool, Failure> {
        while self.write_taken(out)? {
            match self.waiting.front() {
                None => return Ok(true),
                Some(_) if out.len() >= BATCH_BYTES => break,
                Some(&db) => self.take_run(db, node),
            }
        }
        Ok(false)
    }

    fn take_run(&mut self, db: DatabaseId, node: &mut Context<'_>) {
        let found =
            node.databases.get(db).map(|state| (state.database.name(), state.database.pin(View::Committed)));
        let Some((name, version)) = found.filter(|(_, version)| self.taken < version.n_pages()) else {
            self.waiting.pop_front();
            self.taken = 0;
            self.free = None;
            return;
        };
        let page_size = version.page_size();
        let page_count = version.n_pages();
        let numbers = self.next_pages(name, &version);
        let pages = if numbers.iter().any(|no| version.address(*no).is_some()) {
            let version = Arc::clone(&version);
            node.outbox.push(Effect::ReadPages { conn: self.conn, db, version, pages: numbers });
            None
        } else {
            Some(Ok(numbers.iter().filter_map(|no| Some((*no, version.held(*no)?.clone()))).collect()))
        };
        self.run =
            Some(PageRun { version: (db, version.seq()), name: name.to_vec(), page_size, page_count, pages });
    }

    /// The next page of the freelist, or else the next ones to send.
    fn next_pages(&mut self, name: &[u8], version: &Version) -> Vec<PageNo> {
        let is_lost =
            |free: &Freelist| free.is_overtaken() || free.wanted() > Some(PageNo(version.n_pages()));
        if self.blanks && self.free.as_ref().is_none_or(|(_, free)| is_lost(free)) {
            self.free = Some((name.to_vec(), Freelist::of(version)));
        }
        if let Some(no) = self.free.as_ref().and_then(|(_, free)| free.wanted()) {
            return vec![no];
        }
        let numbers =
            (self.taken + 1..=version.n_pages()).take(IMAGE_BYTES_MAX / version.page_size() as usize);
        let numbers: Vec<PageNo> = numbers.map(PageNo).collect();
        self.taken = numbers.last().map_or(version.n_pages(), |last| last.0);
        numbers
    }
}
