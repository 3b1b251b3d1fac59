//! Repair: finds the right images for the pages of quarantined databases, in the node's other copy of the page, its log,
//! its snapshots and its peers. Only an image with the right checksum counts.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;

use super::Pace;
use super::link::{LoopLink, SNAPSHOTS_KEPT};
use super::paced_disk::PacedDisk;
use super::scrub::check_pages;
use crate::base::{Index, PageNo};
use crate::codec::client::verify::{FETCHED_PAGES_MAX, TaskState, VerifyRequest};
use crate::disk::RealDisk;
use crate::node::DamageEvent;
use crate::node::effect::RepairOrder;
use crate::pages::{DamagedPage, Database, PageScrub, View};
use crate::storage::page_file::PageFile;
use crate::storage::page_search::PageSearch;

/// Pages that are searched at a time. Their images are in memory together.
const PAGES_PER_SEARCH: usize = 4096;

/// Limit for a peer's answer, including the program's connect function.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a task at the peer with this address.
pub type AskPeer = dyn Fn(&str, VerifyRequest) -> Receiver<TaskState> + Send;

/// One attempt at a repair. Dropping it reports its end, which also covers a panic or a thread that could not
/// start.
pub struct RepairJob {
    pub order: RepairOrder,
    pub directory: RealDisk,
    pub page_file: Option<Arc<PageFile>>,
    pub link: LoopLink,
    pub ask_peer: Box<AskPeer>,
    pub pace: Pace,
}

impl Drop for RepairJob {
    fn drop(&mut self) {
        self.link.report(DamageEvent::RepairEnded);
    }
}

impl RepairJob {
    /// # Errors
    /// The node stops.
    pub fn run(self) -> io::Result<()> {
        for name in &self.order.damaged {
            if self.repair(name)? {
                self.link.report(DamageEvent::Repaired(name.clone()));
            }
        }
        let is_intact = self.link.state(&self.pace)?.damaged.is_empty();
        if is_intact && self.page_file.as_ref().is_some_and(|file| file.has_tables()) {
            // The page tables still refer to the damaged slots. If replacing them fails, the next scrub
            // reports it.
            self.replace_snapshots()?;
        }
        Ok(())
    }

    /// Replaces pages for as long as that leaves fewer damaged ones. Returns whether none is left.
    fn repair(&self, name: &[u8]) -> io::Result<bool> {
        let mut before = usize::MAX;
        loop {
            let state = self.link.state(&self.pace)?;
            let Some(database) = state.database(name) else { return Ok(true) };
            let mut pages = Vec::new();
            check_pages(&Arc::downgrade(&database), &mut PageScrub::default(), &self.pace, |page, _| {
                pages.push(page)
            })?;
            if pages.is_empty() || pages.len() >= before {
                return Ok(pages.is_empty());
            }
            before = pages.len();
            for part in pages.chunks(PAGES_PER_SEARCH) {
                let mut search = search_other_copies(&database, part);
                search.read_log(&mut self.disk(), state.durable);
                self.complete(search, &database)?;
            }
        }
    }

    /// Searches snapshots and peers, and asks the event loop to install the images found.
    fn complete(&self, mut search: PageSearch<'_>, database: &Database) -> io::Result<()> {
        search.read_snapshots(&mut self.disk());
        self.order.peers.iter().for_each(|address| self.fetch(&mut search, address));
        self.link.wait_until(&self.pace, |_| database.speculative_count() == 0)?;
        self.link.report(DamageEvent::Images(database.name().to_vec(), search.into_found()));
        Ok(())
    }

    fn fetch(&self, search: &mut PageSearch<'_>, address: &str) {
        for part in search.missing().chunks(FETCHED_PAGES_MAX) {
            let pages = part.iter().map(|page| (page.no.0, page.checksum)).collect();
            let answer = (self.ask_peer)(
                address,
                VerifyRequest::Fetch { database: search.database().to_vec(), pages },
            );
            let Some(TaskState::Fetched(images)) = self.pace.receive_within(&answer, PEER_TIMEOUT) else {
                return;
            };
            images.iter().for_each(|(no, image)| search.offer(PageNo(*no), image));
        }
    }

    /// Requests new snapshots until none is left that began before this call, or one fails.
    fn replace_snapshots(&self) -> io::Result<()> {
        let state = self.link.state(&self.pace)?;
        if state.snapshot > Index(0) || state.is_taking_snapshot {
            for _ in 0..SNAPSHOTS_KEPT + usize::from(state.is_taking_snapshot) {
                if !self.link.take_snapshot(&self.pace)? {
                    break;
                }
            }
        }
        Ok(())
    }

    fn disk(&self) -> PacedDisk<'_> {
        PacedDisk::new(self.directory.clone(), &self.pace)
    }
}

/// Begins a search: an evicted page may be intact in the cache or in the page file.
fn search_other_copies<'a>(database: &'a Database, pages: &[DamagedPage]) -> PageSearch<'a> {
    let mut search = PageSearch::new(database.name(), pages.iter().copied());
    let wanted = pages.iter().map(|page| (page.no.0, page.checksum));
    intact_pages(database, wanted).iter().for_each(|(no, image)| search.offer(PageNo(*no), image));
    search
}

/// The images of those pages, given by number and checksum, that the database has.
pub fn intact_pages(database: &Database, pages: impl IntoIterator<Item = (u32, u32)>) -> Vec<(u32, Vec<u8>)> {
    let version = database.pin(View::Committed);
    let image = |(no, checksum)| Some((no, version.page_with(PageNo(no), checksum)?.as_slice().to_vec()));
    pages.into_iter().filter_map(image).collect()
}
