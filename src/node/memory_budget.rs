//! Backpressure for a memory budget: pages come no faster than the page file takes them.
//!
//! * A leader's writers wait in their queue, and are refused while the file has no room.
//! * A follower does not read what other nodes send. While the file has no room it reads, since it may have to
//!   vote, but takes entries for lost.
//! * A node that replays its log does not read the next part.
//!
//! The log writer never waits for the page file, so nobody takes its disk for stalled.

use std::sync::Arc;

use super::core::Core;
use super::effect::Effect;
use crate::base::limits::UNWRITTEN_BYTES_MAX;
use crate::base::{Entry, EntryKind, Index, NodeId, Time};
use crate::codec::peer::Message;
use crate::pages::{PageEvent, PageStore};

impl Core {
    /// Lets the store evict pages of all databases.
    pub fn set_page_store(&mut self, store: Arc<PageStore>) {
        self.schedule.set_budget(store.budget());
        self.databases.set_page_store(store);
    }

    /// The page file has news.
    pub fn handle_page_event(&mut self, event: PageEvent, now: Time) {
        match event {
            PageEvent::Spilled => {
                self.databases.handle_spilled();
                let reads = self.deferred_reads.drain(..);
                self.effects.extend(reads.map(|(first, last)| Effect::ReadEntries { first, last }));
            }
            PageEvent::Full(text) => {
                self.logged_full.warn(&format!("{text}: clients cannot write until there is room"), now);
            }
            PageEvent::Damaged => {
                // Only once: the others may have damaged pages, too.
                if let Ok(target) = self.consensus.transfer(NodeId(0)) {
                    log::warn!("a page cannot be read: this node hands leadership over to {target}");
                }
            }
            PageEvent::Failed(text) => self.consensus.fail(&text),
        }
        self.run_until_idle(now);
    }

    /// Requests entries from the disk, once there is memory for their pages.
    pub(super) fn read_entries(&mut self, first: Index, last: Index) {
        if first > self.applied_index() && self.databases.page_store().is_some_and(|store| store.is_behind())
        {
            self.deferred_reads.push((first, last));
        } else {
            self.effects.push_back(Effect::ReadEntries { first, last });
        }
    }

    /// Whether what other nodes send has to wait for the disk.
    pub(super) fn pauses_peers(&self) -> bool {
        let is_log_behind =
            || self.consensus.is_persisting() && self.consensus.cached_bytes() > UNWRITTEN_BYTES_MAX;
        let is_behind = |store: &Arc<PageStore>| !self.is_leading() && (store.is_behind() || is_log_behind());
        self.databases.page_store().is_some_and(is_behind)
    }

    /// Whether the message has entries for whose pages there is no room. Its sender repeats them after a heartbeat.
    pub(super) fn has_no_room_for(&self, message: &Message) -> bool {
        let has_pages = |entry: &Entry| entry.kind == EntryKind::Command;
        self.databases.page_store().is_some_and(|store| store.is_full())
            && matches!(message, Message::AppendEntries(append) if append.entries.iter().any(has_pages))
    }
}
