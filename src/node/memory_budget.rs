//! Backpressure for a memory budget: pages are accepted no faster than the page file can store them.
//!
//! * A leader's writers wait in their queue, and are refused while the file has no space.
//! * A follower does not read what other nodes send. While the file has no space it reads, since it may have to
//!   vote, but drops appends as if they had been lost.
//! * A node that replays its log does not read the next part. While the file is full it goes a little beyond the
//!   budget. It refuses its clients if no space can be freed.
//!
//! The log writer never waits for the page file, so backpressure is not mistaken for a stalled disk. But a
//! leader whose page file is full hands over.

use std::sync::Arc;
use std::time::Duration;

use super::disk_space::DiskSpace;
use super::effect::{Effect, Outbox};
use super::logged::Logged;
use crate::base::limits::{SPECULATIVE_BYTES_MAX, UNWRITTEN_BYTES_MAX};
use crate::base::{EntryKind, Index, NodeId, Time};
use crate::codec::peer::Message;
use crate::consensus::Consensus;
use crate::engine::Databases;
use crate::pages::PageStore;

/// The pause after the first handover. It doubles each time: the others may be no better off.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);
const HANDOVER_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Bytes of earlier terms that a follower accepts from a new leader although its page file has no space.
const ADMITTED_BYTES_MAX: usize = 2 * SPECULATIVE_BYTES_MAX;

/// The work that is delayed until the page file catches up.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    /// Entries to read from the disk after the next spill.
    reads: Vec<(Index, Index)>,
    /// The reads wait because the page file is full.
    is_replay_stalled: bool,
    /// The last handover, and the pause after it.
    handover: (Time, Duration),
    /// A page could not be read.
    has_damage: bool,
    /// Bytes of partial appends that were accepted despite a lack of space, since this node last reached a
    /// leader's term.
    admitted_bytes: usize,
    logged: Logged,
}

impl Backpressure {
    pub fn is_replay_stalled(&self) -> bool {
        self.is_replay_stalled
    }

    /// The page file has refused a write with this text.
    pub fn handle_full(&mut self, text: &str, databases: &Databases, consensus: &mut Consensus, now: Time) {
        self.logged.warn(&format!("{text}: clients cannot write until disk space is freed"), now);
        if is_page_file_full(databases) {
            self.hand_over("the page file has no disk space", consensus, now);
        }
    }

    pub fn handle_damaged(&mut self) {
        self.has_damage = true;
    }

    /// Whether a page could not be read since the last call.
    pub fn take_damage(&mut self) -> bool {
        std::mem::take(&mut self.has_damage)
    }

    /// Transfers leadership, unless the last such transfer was a short while ago.
    pub fn hand_over(&mut self, why: &str, consensus: &mut Consensus, now: Time) {
        let (last, pause) = self.handover;
        if now >= last.after(pause)
            && let Ok(target) = consensus.transfer(NodeId(0))
        {
            log::warn!("{why}: this node hands leadership over to {target}");
            self.handover = (now, (2 * pause).clamp(HANDOVER_PAUSE, HANDOVER_PAUSE_MAX));
        }
    }

    /// Requests entries from the disk, or lets them wait while the `store` that would get their pages is behind.
    /// Returns whether they wait for disk space that cannot be freed.
    pub fn read_entries(
        &mut self,
        (first, last): (Index, Index),
        store: Option<&Arc<PageStore>>,
        space: &DiskSpace,
        outbox: &mut Outbox,
    ) -> bool {
        let is_overflowing = store.is_some_and(|store| store.is_overflowing());
        if is_overflowing || store.is_some_and(|store| store.is_behind() || space.holds_writers()) {
            self.reads.push((first, last));
        } else {
            outbox.push(Effect::ReadEntries { first, last });
        }
        let is_stalled = is_overflowing && space.is_exhausted();
        self.is_replay_stalled |= is_stalled;
        is_stalled
    }

    /// The reads that had to wait, for another attempt.
    pub fn take_reads(&mut self) -> Vec<(Index, Index)> {
        self.is_replay_stalled = false;
        std::mem::take(&mut self.reads)
    }

    /// Whether the message has entries for which there is no disk space. Its sender repeats them after a heartbeat.
    pub fn has_no_space_for(
        &mut self,
        message: &Message,
        databases: &Databases,
        space: &DiskSpace,
        consensus: &Consensus,
    ) -> bool {
        let Message::AppendEntries(append) = message else { return false };
        let admitted = &mut self.admitted_bytes;
        if !space.holds_writers() && !is_page_file_full(databases) {
            *admitted = 0;
            return false;
        }
        let Some(first) = append.entries.first() else { return false };
        let last = append.entries.last().unwrap_or(first);
        let has = |index, term| consensus.term_at(index) == Some(term);
        let fits = append.prev_index >= consensus.commit_index() && has(append.prev_index, append.prev_term);
        if !fits || append.term < consensus.term() || consensus.is_installing() {
            // Consensus stores nothing of the message.
            return false;
        }
        let new = append.entries.iter().filter(|it| it.kind == EntryKind::Command && !has(it.index, it.term));
        let bytes: usize = new.map(|entry| entry.payload.len()).sum();
        // A new leader serves no reads until the entry that begins its term is committed. A partial append does not
        // tell whether this node is needed for that commit.
        let is_partial = append.is_partial();
        let begins_term = is_partial || (first.term < append.term && last.index > append.commit);
        let all = bytes.saturating_add(if is_partial { *admitted } else { 0 });
        let taken = bytes == 0 || (begins_term && all <= ADMITTED_BYTES_MAX);
        if taken {
            *admitted = if is_partial { all } else { 0 };
        }
        !taken
    }
}

/// Whether a follower has to wait for its disk before it reads what other nodes send.
pub(super) fn is_disk_behind(databases: &Databases, consensus: &Consensus) -> bool {
    let is_log_behind = || consensus.is_persisting() && consensus.cached_bytes() > UNWRITTEN_BYTES_MAX;
    databases.page_store().is_some_and(|store| store.is_behind() || is_log_behind())
}

fn is_page_file_full(databases: &Databases) -> bool {
    databases.page_store().is_some_and(|store| store.is_full())
}
