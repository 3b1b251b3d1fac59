//! Backpressure for a memory budget: pages come no faster than the page file takes them.
//!
//! * A leader's writers wait in their queue, and are refused while the file has no room.
//! * A follower does not read what other nodes send. While the file has no room it reads, since it may have to
//!   vote, but takes entries for lost.
//! * A node that replays its log does not read the next part. While the file is full it goes a little beyond the
//!   budget. It refuses its clients if no space can be freed.
//!
//! The log writer never waits for the page file, so nobody takes its disk for stalled. But a leader whose page
//! file is full or damaged hands over.

use std::sync::Arc;
use std::time::Duration;

use super::core::Core;
use super::effect::{Effect, SnapshotForm};
use crate::base::limits::{SPECULATIVE_BYTES_MAX, UNWRITTEN_BYTES_MAX};
use crate::base::{EntryKind, Index, NodeId, Time};
use crate::codec::client::{Failure, failure};
use crate::codec::peer::Message;
use crate::pages::{PageEvent, PageStore};

/// The pause after the first handover. It doubles each time: the others may be no better off.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);
const HANDOVER_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Bytes of earlier terms that a follower takes from a new leader although its page file has no room.
const ADMITTED_BYTES_MAX: usize = 2 * SPECULATIVE_BYTES_MAX;

/// What waits because of the page file.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    /// Entries to read from the disk after the next spill.
    reads: Vec<(Index, Index)>,
    /// They wait because the page file is full.
    is_replay_stalled: bool,
    /// The last handover, and the pause after it.
    handover: (Time, Duration),
    /// A page could not be read.
    has_damage: bool,
    /// Bytes of partial appends that were taken without room, since this node last reached a leader's term.
    admitted_bytes: usize,
}

impl Backpressure {
    pub(super) fn is_replay_stalled(&self) -> bool {
        self.is_replay_stalled
    }
}

impl Core {
    /// Lets the store evict pages of all databases.
    pub fn set_page_store(&mut self, store: Arc<PageStore>) {
        self.schedule.set_budget(store.budget());
        self.space.set_budget(store.budget());
        self.databases.set_page_store(store);
    }

    /// The page file has news.
    pub fn handle_page_event(&mut self, event: PageEvent, now: Time) {
        match event {
            PageEvent::Spilled => {
                self.databases.resume_writers();
                self.resume_replay(now);
            }
            PageEvent::Released(usage) => self.space.handle_pages(usage),
            PageEvent::Full(text) => {
                self.space.handle_refused();
                self.logged_full
                    .warn(&format!("{text}: clients cannot write until disk space is freed"), now);
                if self.databases.page_store().is_some_and(|store| store.is_full()) {
                    self.hand_over_for_pages("the page file has no disk space", now);
                }
            }
            PageEvent::Damaged => {
                self.backpressure.has_damage = true;
                self.hand_over_for_pages("a page cannot be read", now);
            }
            PageEvent::Failed(text) => self.consensus.fail(&text),
        }
        self.run_until_idle(now);
    }

    pub(super) fn hand_over_for_pages(&mut self, why: &str, now: Time) {
        let (last, pause) = self.backpressure.handover;
        if now >= last.after(pause)
            && let Ok(target) = self.consensus.transfer(NodeId(0))
        {
            log::warn!("{why}: this node hands leadership over to {target}");
            self.backpressure.handover = (now, (2 * pause).clamp(HANDOVER_PAUSE, HANDOVER_PAUSE_MAX));
        }
    }

    /// Requests the entries that had to wait, unless they still must.
    pub(super) fn resume_replay(&mut self, now: Time) {
        self.backpressure.is_replay_stalled = false;
        for (first, last) in std::mem::take(&mut self.backpressure.reads) {
            self.read_entries(first, last, now);
        }
    }

    /// Requests entries from the disk, once there is memory for their pages.
    pub(super) fn read_entries(&mut self, first: Index, last: Index, now: Time) {
        let store = self.databases.page_store().filter(|_| first > self.applied_index());
        let is_stalled = store.is_some_and(|store| store.is_overflowing());
        if !is_stalled && !store.is_some_and(|store| store.is_behind() || self.space.holds_writers()) {
            return self.effects.push_back(Effect::ReadEntries { first, last });
        }
        self.backpressure.reads.push((first, last));
        if is_stalled && self.space.is_exhausted() {
            self.backpressure.is_replay_stalled = true;
            let text = "database or disk is full: the page file has no space for the rest of the log";
            self.fail_queued_requests(&Failure::new(failure::FULL.code, text), now);
        }
    }

    /// Whether what other nodes send has to wait for the disk.
    pub(super) fn pauses_peers(&self) -> bool {
        let is_log_behind =
            || self.consensus.is_persisting() && self.consensus.cached_bytes() > UNWRITTEN_BYTES_MAX;
        let is_behind = |store: &Arc<PageStore>| !self.is_leading() && (store.is_behind() || is_log_behind());
        self.databases.page_store().is_some_and(is_behind)
    }

    /// Whether the message has entries for which there is no disk space. Its sender repeats them after a heartbeat.
    pub(super) fn has_no_room_for(&mut self, message: &Message) -> bool {
        let Message::AppendEntries(append) = message else { return false };
        let admitted = &mut self.backpressure.admitted_bytes;
        if !self.space.holds_writers() && !self.databases.page_store().is_some_and(|store| store.is_full()) {
            *admitted = 0;
            return false;
        }
        let (Some(first), Some(last)) = (append.entries.first(), append.entries.last()) else { return false };
        let has = |index, term| self.consensus.term_at(index) == Some(term);
        let fits =
            append.prev_index >= self.consensus.commit_index() && has(append.prev_index, append.prev_term);
        if !fits || append.term < self.consensus.term() || self.consensus.is_installing() {
            // Consensus stores nothing of it.
            return false;
        }
        let new = append.entries.iter().filter(|it| it.kind == EntryKind::Command && !has(it.index, it.term));
        let bytes: usize = new.map(|entry| entry.payload.len()).sum();
        // A new leader serves no reads until the entry that begins its term is committed. A partial append does not
        // tell whether this node is needed for that.
        let is_partial = append.is_partial();
        let begins_term = is_partial || (first.term < append.term && last.index > append.commit);
        let all = bytes.saturating_add(if is_partial { *admitted } else { 0 });
        let taken = bytes == 0 || (begins_term && all <= ADMITTED_BYTES_MAX);
        if taken {
            *admitted = if is_partial { all } else { 0 };
        }
        !taken
    }

    /// Whether a page table may name a damaged page that was replaced since. True once for each error.
    pub(super) fn take_table_damage(&mut self) -> bool {
        std::mem::take(&mut self.backpressure.has_damage)
            && self.space.form(self.databases.size()) == SnapshotForm::Table
    }
}
