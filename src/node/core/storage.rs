//! Routes what the disk reports: results of the log writer and the page file, and snapshots in both directions.

use std::sync::Arc;

use super::Core;
use crate::base::{
    BrokenInvariant, Entry, Event, FileUsage, Index, LogReadError, NodeId, Resource, SnapshotFailure, Term,
    Time,
};
use crate::codec::client::{Failure, failure};
use crate::codec::peer::{Message, TakesParts};
use crate::consensus::PersistFailure;
use crate::engine::proposer::StagedResult;
use crate::node::clients::{Clients, Closed};
use crate::node::cluster::peers::Peers;
use crate::node::effect::{Effect, SnapshotForm};
use crate::node::memory_budget;
use crate::node::quarantine::DamageEvent;
use crate::pages::{Database, PageEvent, PageStore, Version};

impl Core {
    /// The work of this ticket is durable.
    pub fn handle_persisted(&mut self, ticket: u64, now: Time) {
        self.outbox.note(now, Event::Persisted, [ticket, 0]);
        // Update the time first: the delay of read lease holders is measured from the moment at which a
        // majority has an entry.
        self.consensus.note_time(now);
        self.consensus.handle_persisted(ticket);
        self.run_until_idle(now);
    }

    /// The work of this ticket is not durable.
    pub fn handle_persist_failed(&mut self, ticket: u64, lacks: Option<Resource>, text: &str, now: Time) {
        self.outbox.note(now, Event::NotPersisted, [ticket, u64::from(lacks.is_some())]);
        if let Some(lacks) = lacks {
            self.replica.handle_refused(lacks, text, &mut self.databases, now);
            if lacks != Resource::FileDescriptors {
                self.snapshots.space_mut().handle_refused();
            }
        } else {
            log::error!("the log could not be written: {text}");
        }
        let failure = if lacks.is_some() { PersistFailure::NoSpace } else { PersistFailure::Fatal(text) };
        self.consensus.handle_persist_failed(ticket, failure);
        self.run_until_idle(now);
    }

    /// A check outside the core has failed, which makes this node unavailable.
    pub fn handle_broken_invariant(&mut self, broken: &BrokenInvariant, now: Time) {
        self.consensus.fail(&broken.to_string());
        self.run_until_idle(now);
    }

    /// Handles the result of [`Effect::KeepCopy`]: the copy of the log is durable, or has failed.
    pub fn handle_copied(&mut self, result: Result<(), String>, now: Time) {
        if let Err(error) = &result
            && self.consensus.copy_failure(now).is_none()
        {
            let text = format!(
                "the writes that a recovery would drop cannot be copied, so this node waits: {error}"
            );
            log::error!("{text}");
            self.outbox.push(Effect::Alert(text));
        }
        self.consensus.handle_copied(result, now);
        self.run_until_idle(now);
    }

    /// The entries from `first` on that were requested, or the reason why they could not be read.
    pub fn handle_entries_read(&mut self, first: Index, result: Result<Vec<Entry>, LogReadError>, now: Time) {
        self.consensus.handle_entries_read(first, result);
        self.run_until_idle(now);
    }

    /// The log writer has freed the requested space, and reports the disk usage.
    pub fn handle_file_usage(&mut self, files: FileUsage, now: Time) {
        self.page_store().iter().for_each(|store| store.note_obsolete_bytes(files.obsolete));
        self.snapshots.handle_file_usage(files, &self.replica, self.databases.size(), now);
        let followed = self.clients.followed_entries();
        self.snapshots.shorten_log(files, &mut self.consensus, followed, self.databases.size(), now);
        // No snapshot can be written while the databases are ahead of a full log, yet a snapshot may be the
        // only way to free space.
        self.consensus.allow_running_ahead(self.snapshots.space().is_ample(self.databases.size()));
        // Act at once: a snapshot may begin now, but perhaps not after the next entry.
        self.follow_disk_space();
        self.resume_replay(now);
        self.run_until_idle(now);
    }

    /// Handles the result of [`Effect::ReadStaged`].
    pub fn handle_staged_read(&mut self, read: StagedResult, now: Time) {
        self.replica.handle_staged_read(read, &mut self.consensus);
        self.run_until_idle(now);
    }

    /// Drops the log up to this entry, the last of a transaction in parts, as soon as a snapshot can cover it.
    pub fn shed_parts(&mut self, last: Index) {
        self.snapshots.shed_parts(last);
        if self.snapshots.is_due(&self.replica, &self.consensus, self.databases.size()) {
            self.start_usual_snapshot();
        }
    }

    /// Which transactions this node takes in parts.
    pub fn takes_parts(&self) -> TakesParts {
        TakesParts::of_this_library(self.page_store().is_some())
    }

    /// Lets the store evict pages of all databases.
    pub fn set_page_store(&mut self, store: Arc<PageStore>) {
        self.snapshots.set_budget(store.budget());
        self.databases.set_page_store(store);
    }

    /// The store, if there is a memory budget.
    pub fn page_store(&self) -> Option<&Arc<PageStore>> {
        self.databases.page_store()
    }

    /// Handles an event from the page file's thread.
    pub fn handle_page_event(&mut self, event: PageEvent, now: Time) {
        match event {
            PageEvent::Spilled => {
                self.databases.resume_writers();
                self.resume_replay(now);
            }
            PageEvent::Released(usage) => self.snapshots.space_mut().handle_pages(usage),
            PageEvent::Full(text) => {
                self.snapshots.space_mut().handle_refused();
                self.backpressure.handle_full(&text, &self.databases, &mut self.consensus, now);
            }
            PageEvent::Damaged(read) => {
                self.backpressure.handle_damaged();
                if let Some(finding) = self.replica.quarantine().finding(read, &self.databases) {
                    self.handle_damage(finding, now);
                }
            }
            PageEvent::Failed(text) => self.consensus.fail(&text),
        }
        self.run_until_idle(now);
    }

    /// Number of log entries before the new snapshot that must stay; called right before the snapshot is
    /// installed. Entries after an older snapshot stay while a peer still receives that snapshot.
    pub fn choose_trailing(&mut self) -> u64 {
        self.snapshots.choose_trailing(
            &self.consensus,
            self.clients.followed_entries(),
            self.databases.size(),
        )
    }

    /// The requested snapshot is installed, or failed.
    pub fn handle_snapshot(&mut self, result: Result<(), SnapshotFailure>, now: Time) {
        self.snapshots.handle_ended(result, &mut self.consensus, &self.outbox, now);
        self.run_until_idle(now);
    }

    /// Whether this peer still needs the snapshot that is being sent in this term.
    pub fn awaits_snapshot(&self, peer: NodeId, term: Term) -> bool {
        self.consensus.awaits_snapshot(peer, term)
    }

    /// All bytes of a peer's snapshot were sent.
    pub fn handle_snapshot_written(&mut self, to: NodeId, bytes: u64) {
        self.consensus.handle_snapshot_sent(to, Ok(bytes));
    }

    /// A snapshot was not sent, as far as is known. `unreadable`: this node cannot read the snapshot, and writes
    /// another one.
    pub fn handle_snapshot_unsent(&mut self, to: NodeId, unreadable: bool, text: &str, now: Time) {
        if unreadable {
            self.consensus.handle_snapshot_unreadable(to, text);
            if self.snapshots.is_wanted(&self.replica, true, now) {
                let index = self.replica.applied_index();
                log::warn!("the newest snapshot cannot be read, writing another one at {index}: {text}");
                self.start_usual_snapshot();
            }
        } else {
            self.consensus.handle_snapshot_sent(to, Err(text.to_owned()));
            // A page table may name a damaged page that was replaced since.
            if self.backpressure.take_damage()
                && self.snapshots.space().form(self.databases.size()) == SnapshotForm::Table
                && self.snapshots.is_wanted(&self.replica, false, now)
            {
                self.start_usual_snapshot();
            }
        }
        self.run_until_idle(now);
    }

    /// Handles a result of a verification or a repair.
    pub fn handle_damage(&mut self, event: DamageEvent, now: Time) {
        self.consensus.note_time(now);
        self.update_quarantine(event, now);
        self.advance_quarantine(now);
        self.with_clients(now, Clients::close_quarantined);
        self.run_until_idle(now);
    }

    /// Whether this replica was found to differ from the majority, and is now the only one left. Comparing it
    /// with itself must not clear that finding.
    pub fn is_outvoted_and_alone(&self) -> bool {
        self.replica.quarantine().is_outvoted_and_alone(&self.consensus)
    }

    pub(super) fn update_quarantine(&mut self, event: DamageEvent, now: Time) {
        self.replica.quarantine_mut().handle_event(event, &self.databases, &mut self.outbox, now);
        self.replica.quarantine_mut().enforce(&self.databases, &mut self.consensus, now);
    }

    pub(super) fn advance_quarantine(&mut self, now: Time) {
        self.replica.quarantine_mut().advance(
            &mut self.consensus,
            &self.config.consensus,
            &mut self.outbox,
            now,
        );
    }

    /// A snapshot is damaged: begins another one, if that is possible now.
    pub fn renew_snapshot(&mut self, now: Time) {
        if self.unavailable().is_none() && self.snapshots.is_wanted(&self.replica, true, now) {
            self.start_usual_snapshot();
            self.run_until_idle(now);
        }
    }

    /// The node stops: snapshots that are being written or received end with it, which is not a failure. No new
    /// one begins: its thread would keep the directory locked after the stop.
    pub fn end_snapshots(&mut self) {
        self.snapshots.handle_stop();
        self.intake.handle_stop();
        self.outbox.withdraw_snapshots();
    }

    /// Sets whether the connection of a leader's snapshot has to wait, because too many of its bytes are not stored.
    pub fn pause_intake(&mut self, paused: bool, now: Time) {
        self.intake.pause(paused, now);
    }

    /// A leader's snapshot could not be stored, or is damaged. Log and databases are unchanged.
    pub fn handle_intake_failed(&mut self, failure: &SnapshotFailure, now: Time) {
        self.snapshots.space_mut().handle_intake_failed(failure.lacks_space);
        self.intake.handle_failed(&failure.text, &mut self.consensus);
        self.run_until_idle(now);
    }

    /// A leader's snapshot is stored and checked. Returns whether to install the snapshot: it may be no longer needed.
    pub fn handle_intake_stored(&mut self, now: Time) -> bool {
        let installs = self.intake.handle_stored(&mut self.consensus);
        self.run_until_idle(now);
        installs
    }

    /// A leader's snapshot has replaced the log on disk, and these are its databases. Returns old versions, which
    /// may be large: drop them on another thread.
    pub fn handle_restored(&mut self, databases: Vec<Arc<Database>>, now: Time) -> Vec<Arc<Version>> {
        let Some((index, term)) = self.intake.finish() else { return Vec::new() };
        log::info!("the snapshot at {index} is installed");
        let old = self.replace_databases(databases, (index, term), now);
        self.outbox.note(now, Event::Restored, [index.0, term.0]);
        self.consensus.handle_snapshot_installed(Ok(()));
        self.forget_removed_members();
        self.run_until_idle(now);
        old
    }

    /// Handles the result of [`Effect::EraseLog`]. Without an `error`, this node is now like one in an empty directory.
    /// Returns old versions, like [`Self::handle_restored`].
    pub fn handle_erased(&mut self, error: Option<&str>, now: Time) -> Vec<Arc<Version>> {
        let mut old = Vec::new();
        if let Some(error) = error {
            self.consensus.fail(&format!("the log of another node could not be erased: {error}"));
        } else {
            old = self.replace_databases(Vec::new(), (Index(0), Term(0)), now);
            self.consensus.handle_erased(now);
            self.forget_removed_members();
            self.with_peers(now, Peers::unbind_identity);
        }
        self.run_until_idle(now);
        old
    }

    /// Takes the databases as they are after this entry. Returns the old versions.
    fn replace_databases(
        &mut self,
        databases: Vec<Arc<Database>>,
        (index, term): (Index, Term),
        now: Time,
    ) -> Vec<Arc<Version>> {
        // Clients with follower reads must open again: a name may stand for another database now.
        self.with_clients(now, |clients, node| clients.close_databases(Closed::All, node));
        let old = self.databases.restore(databases);
        self.databases.note_snapshot(index);
        self.clients.forget_all_empty(&mut self.databases);
        self.peers.handle_restored();
        self.replica.handle_restored((index, term));
        self.snapshots.handle_restored(index, term);
        old
    }

    /// A leader's snapshot could not be installed; the log on disk ends before `next`. Without `no_space` it is
    /// unknown what is durable.
    pub fn handle_not_restored(&mut self, next: Index, no_space: bool, text: &str, now: Time) {
        self.intake.finish();
        if no_space {
            self.snapshots.space_mut().handle_refused();
            self.consensus.handle_tail_lost(next);
            self.consensus.handle_snapshot_installed(Err(text.to_owned()));
        } else {
            self.consensus.fail(&format!("a snapshot could not be installed: {text}"));
        }
        self.run_until_idle(now);
    }

    /// Carries out the steps that free disk space.
    pub(super) fn follow_disk_space(&mut self) {
        while let Some(form) = self.snapshots.free_space(&self.databases, &mut self.outbox) {
            let index = self.replica.applied_index();
            log::info!("disk space is short: writing a snapshot at {index}, to compact the log");
            self.start_snapshot(form);
        }
        self.databases.hold_writers(self.snapshots.space().holds_writers());
    }

    /// A peer needs this entry, which is only available in a snapshot.
    pub(super) fn make_snapshot_covering(&mut self, covering: Index, now: Time) {
        let index = self.replica.applied_index();
        if covering <= index && self.snapshots.is_wanted(&self.replica, false, now) {
            log::info!("a peer needs a snapshot from {covering} on: writing one at {index}");
            self.start_usual_snapshot();
        }
    }

    pub(super) fn start_usual_snapshot(&mut self) {
        self.start_snapshot(self.snapshots.space().form(self.databases.size()));
    }

    fn start_snapshot(&mut self, form: SnapshotForm) {
        self.clients.forget_all_empty(&mut self.databases);
        self.snapshots.start(form, &self.replica, &self.databases, &self.consensus, &mut self.outbox);
    }

    /// Requests entries from the disk, once there is memory for their pages.
    pub(super) fn read_entries(&mut self, first: Index, last: Index, now: Time) {
        let store = if first > self.replica.applied_index() { self.databases.page_store() } else { None };
        if self.backpressure.read_entries((first, last), store, self.snapshots.space(), &mut self.outbox) {
            let text = "database or disk is full: the page file has no space for the rest of the log";
            let failure = Failure::new(failure::FULL.code, text);
            self.with_clients(now, |clients, node| clients.fail_queued(&failure, node));
        }
    }

    /// Requests the entries that had to wait, unless they still must.
    fn resume_replay(&mut self, now: Time) {
        for (first, last) in self.backpressure.take_reads() {
            self.read_entries(first, last, now);
        }
    }

    pub(super) fn pauses_peers(&self) -> bool {
        !self.is_leading() && memory_budget::is_disk_behind(&self.databases, &self.consensus)
    }

    pub(super) fn has_no_space_for(&mut self, message: &Message) -> bool {
        self.backpressure.has_no_space_for(message, &self.databases, self.snapshots.space(), &self.consensus)
    }
}
