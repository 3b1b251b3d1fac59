//! Polling for effects, and the events by which the disk and the databases report results.

use super::Consensus;
use crate::base::{Entry, Index, LogReadError, NodeId, Time};
use crate::codec::membership::SnapshotMeta;
use crate::codec::peer::Message;
use crate::consensus::history::summarize;
use crate::consensus::membership::{ChangeError, is_voter};
use crate::consensus::outbound::translate;
use crate::consensus::ready::{Completion, Next, Taken, take_ready};
use crate::consensus::replica::Restart;
use crate::consensus::{Effect, PersistFailure, SeededBug};

impl Consensus {
    /// Returns the next effect.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        loop {
            // A failed node must not send or apply what it had queued.
            self.report_failure();
            if let Some(mut effect) = self.effects.pop_front() {
                if let Effect::Send { to, message, .. } = &mut effect {
                    self.finalize_message(*to, message);
                }
                return Some(effect);
            }

            if !self.replica.is_touched() {
                // Fast path: the node polls after each client request, and most requests at most queue a read.
                self.begin_round();
                if self.effects.is_empty() {
                    return None;
                }
                continue;
            }

            // A new role goes out before the next Ready. A deposed leader must discard its uncommitted
            // versions before it applies another leader's entries, and a new history must be stored before
            // its first entry.
            self.announce();
            self.advance_read_leases();
            if !self.effects.is_empty() {
                continue;
            }
            if let Some(taken) = take_ready(&mut self.replica) {
                self.handle_ready(taken);
                continue;
            }

            self.report_failure();
            self.begin_round();
            self.read_wanted();
            if self.effects.is_empty() {
                // The role depends on the disk-full state too, which may end without a call into raft-rs.
                self.replica.set_touched(self.role.is_disk_full());
                return None;
            }
        }
    }

    /// Fills in the fields that must be current when a message is sent, such as the lease tag and the log summary.
    fn finalize_message(&mut self, to: NodeId, message: &mut Message) {
        let replica = &self.replica;
        let now = self.clock.now();
        match (message, self.leader.current_mut()) {
            (Message::AppendEntries(append), Some(leadership)) => {
                leadership.add_tag(replica, to, append, now);
                let summary = summarize(replica, leadership, append, self.follower.lineage().history(), now);
                append.summary = summary.map(|summary| leadership.with_offer(replica, to, summary));
            }
            (Message::AppendResult(answer), _) => self.follower.holder_mut().handle_answer(answer),
            (Message::RequestVote(request), _) => {
                self.elections.recovered().adjust_request(replica, to, request)
            }
            _ => {}
        }
    }

    /// Announces a new role. Promotion and transfer end without a result when the leadership ends.
    fn announce(&mut self) {
        let led = self.role.announced().leads();
        let effects = self.role.announce(&self.replica);
        if effects.is_empty() {
            return;
        }
        if effects.iter().any(|effect| matches!(effect, Effect::BecameLeader { .. })) {
            self.effects.extend(self.follower.lineage_mut().handle_elected(&self.replica));
        }
        self.effects.extend(effects);
        if led {
            match self.changes.cancel_promotion() {
                Some(id) => self.end_promotion(id, Err(ChangeError::LeadershipLost)),
                None => self.sync_members(),
            }
        }
        self.check_transfer();
    }

    /// Turns one Ready into effects: a leader's messages, the work for the disk, committed entries.
    fn handle_ready(&mut self, Taken { messages, writes, committed }: Taken) {
        let installing = self.is_installing();
        let now = self.clock.now();
        let messages = translate(&mut self.replica, self.leader.current_mut(), messages, installing, now);
        if writes
            .truncated_from()
            .is_some_and(|from| self.replica.configurations_mut().handle_truncated(from))
        {
            self.sync_members();
        }
        let (at_once, next) = self.persistence.handle_ready(&mut self.replica, writes, messages, installing);
        self.send(at_once);
        match next {
            Next::Persist(effect) => self.effects.push_back(effect),
            Next::Complete(work) => self.complete(work),
            Next::Wait => {}
        }
        if let Some(last) = committed {
            let next = self.application.handle_committed(&mut self.replica, last);
            self.emit(next);
        }
        let ahead = self.application.run_ahead(&mut self.replica);
        self.effects.extend(ahead);
    }

    /// Sets whether a leader applies committed entries before they are durable locally. This is allowed by default.
    pub fn allow_running_ahead(&mut self, allows: bool) {
        self.application.allow_running_ahead(allows);
    }

    /// Requests the entries from disk, or the snapshot, that lagging peers need.
    fn read_wanted(&mut self) {
        let Some(log) = self.replica.log_mut() else { return };
        let wanted = log.take_wanted();
        let applied = self.application.applied().min(Index(log.last()));
        // A snapshot of the applied entries helps if the entries after the snapshot can be sent.
        let helps = |index: &Index| *index <= applied && log.is_sendable_from(applied.next());
        if let Some(covering) = log.take_uncovered().filter(helps) {
            self.effects.push_back(Effect::SnapshotWanted { covering });
        }
        if !wanted.is_empty()
            && let Some(leadership) = self.leader.current_mut()
        {
            self.effects.extend(leadership.read_wanted(&self.replica, wanted));
        }
    }

    /// The entries that [`Effect::ReadEntries`] asked for, or why there are none.
    pub fn handle_entries_read(&mut self, first: Index, result: Result<Vec<Entry>, LogReadError>) {
        let installing = self.is_installing();
        let now = self.clock.now();
        if self.application.awaits(first) {
            let next = self.application.handle_read(&mut self.replica, result, installing, now);
            self.emit(next);
        } else if let Some(leadership) = self.leader.current_mut() {
            leadership.handle_entries_read(&mut self.replica, first, result, now);
        }
    }

    /// All work up to `ticket` is durable.
    pub fn handle_persisted(&mut self, ticket: u64) {
        if !self.persistence.awaits(ticket) {
            return;
        }
        while let Some(work) = self.persistence.pop_done(ticket) {
            self.complete(work);
        }
        let leads_again = self.role.handle_persisted(&self.replica, ticket);
        self.emit(leads_again);
        self.application.pin_payloads(&mut self.replica);
        self.check_promotion();
    }

    fn complete(&mut self, mut work: Completion) {
        if work.store_configurations(&mut self.replica) {
            self.sync_members();
        }
        let messages = self.persistence.complete(&mut self.replica, work);
        // `send` fills in the current commit index, because a stand-by assumes that a sole voter's is complete.
        self.send(messages);
    }

    /// The write for `ticket` and all later ones have failed.
    pub fn handle_persist_failed(&mut self, ticket: u64, failure: PersistFailure<'_>) {
        if !self.persistence.awaits(ticket) {
            return;
        }
        if let PersistFailure::Fatal(cause) = failure {
            self.fail(&format!("the log could not be written: {cause}"));
            return;
        }
        let role = self.role.current(&self.replica);
        let first = self.persistence.abandon().unwrap_or(self.last_index().next());
        // Check this before the configuration rolls back, since a voter of a lost configuration could be elected.
        let alone = role.leads() && self.replica.nobody_else_votes(first);
        let Some(lost_from) = self.restart_on_log_before(first, alone) else { return };
        let out_of_space = self.role.handle_disk_full(lost_from, alone.then_some(role), self.clock.now());
        if alone && let Some(id) = self.changes.cancel_promotion() {
            self.end_promotion(id, Err(ChangeError::Io));
        }
        self.emit(out_of_space);
    }

    /// Reports the result of an [`Effect::KeepCopy`]. On success, the copy is durable.
    pub fn handle_copied(&mut self, result: Result<(), String>, now: Time) {
        self.follower.lineage_mut().handle_copied(result, self.clock.advance(now));
    }

    /// The error of a recently failed [`Effect::KeepCopy`], which keeps this node from following its leader.
    pub fn copy_failure(&self, now: Time) -> Option<&str> {
        self.follower.lineage().failure(now)
    }

    /// There may be disk space again. This call is optional: consensus also tries by itself from time to time.
    pub fn handle_space_available(&mut self) {
        if self.role.handle_space_available(self.persistence.last_ticket() + 1) {
            self.campaign();
        }
    }

    /// A failed snapshot installation has removed the entries from `next` on from the log on disk.
    pub fn handle_tail_lost(&mut self, next: Index) {
        if next <= self.last_index() {
            self.persistence.abandon();
            self.restart_on_log_before(next, false);
        }
    }

    /// Sets whether applied entries may be dropped from the log. They may not while a snapshot of them is being written.
    pub fn allow_rewinding(&mut self, allows: bool) {
        self.application.allow_rewinding(allows);
    }

    /// Steps down and drops the entries after `index`, which must not have changed a database. Returns `false`, and
    /// does nothing, while the log is being written or applied.
    pub(super) fn rewind(&mut self, index: Index) -> bool {
        let (Some(raw), Some(term)) = (self.replica.raw(), self.term_at(index)) else { return false };
        let is_idle = raw.raft.raft_log.unstable_entries().is_empty()
            && self.persistence.is_idle()
            && !self.is_installing();
        let was_applied = index < self.applied_index();
        let rewinds = is_idle && self.application.rewind(&self.replica, index);
        if rewinds {
            if was_applied {
                self.effects.push_back(Effect::Rewound { index, term });
            }
            self.replica.handle_rewinding();
            self.follower.handle_rewound(self.clock.now());
            self.restart_on_log_before(index.next(), false);
        }
        rewinds
    }

    /// Drops all entries from `first` on, and restarts raft-rs on the rest. Returns the first lost index. If `alone`,
    /// no other node votes, so the remaining entries count as committed.
    fn restart_on_log_before(&mut self, first: Index, alone: bool) -> Option<Index> {
        self.effects.retain(|effect| !matches!(effect, Effect::Persist { .. }));
        let restart = Restart {
            alone,
            leads: self.role.announced().leads(),
            promoted: self.changes.promoted(),
            handed_out: self.application.handed_out(),
        };
        let lost_from = self.replica.restart(first, restart);
        if let Some(lost_from) = lost_from {
            self.persistence.handle_entries_lost(lost_from);
            self.application.pin_payloads(&mut self.replica);
        }
        self.observe_replica();
        lost_from
    }

    /// Everything up to `index` is applied.
    pub fn handle_applied(&mut self, index: Index) {
        let Some(index) = self.application.handle_applied(&mut self.replica, index) else { return };
        if self.replica.configurations_mut().handle_applied(index) {
            if self.has_bug(SeededBug::LateConfiguration) {
                let configurations = self.replica.configurations_mut();
                configurations.handle_stored(configurations.committed().clone());
            }
            self.step_down_if_removed();
            self.sync_members();
        }
        self.application.pin_payloads(&mut self.replica);
        let next = self.application.resume(&mut self.replica);
        self.emit(next);
        self.check_round();
        self.follower.handle_applied(&self.replica, index);
    }

    /// Steps down once a configuration in which this node does not vote is committed.
    fn step_down_if_removed(&mut self) {
        let committed = &self.replica.configurations().committed().configuration;
        // A node that is still replaying its log may be a voter in a later configuration. A candidate withdraws too, since
        // raft-rs cannot make a leader of a node that is no member.
        if self.replica.leads_or_campaigns()
            && !is_voter(committed, self.replica.id())
            && !self.replica.votes()
        {
            self.step_down();
        }
    }

    /// A snapshot is durable, and the log before `keep_from` may be dropped.
    pub fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) {
        let in_flight = self.first_awaited().unwrap_or(keep_from);
        let keep_from = keep_from.min(in_flight).min(snapshot.index.next()).min(self.applied_index().next());
        self.replica.compact(snapshot, keep_from);
    }

    /// Reports the size of the databases in the newest snapshot. A lagging peer gets the snapshot if the entries that
    /// it needs are much larger.
    pub fn set_snapshot_size(&mut self, bytes: u64) {
        let awaited = self.first_awaited();
        if let Some(log) = self.replica.log_mut() {
            log.set_snapshot_size(bytes, awaited);
        }
    }

    /// Drops the cached entries. They share pages with the databases, whereas the copies on disk have checksums.
    pub fn evict_entries(&mut self) {
        if let Some(log) = self.replica.log_mut() {
            log.evict_all();
        }
    }

    /// Stops sending peers snapshots and entries up to `last`, and aborts snapshots in flight. `None` lifts the ban.
    pub fn withhold(&mut self, last: Option<Index>) {
        if let Some(log) = self.replica.log_mut() {
            log.withhold(last);
        }
        let receivers = self.catching_up().filter(|id| last.is_some() && self.replica.awaits_snapshot(*id));
        for id in receivers.collect::<Vec<_>>() {
            self.handle_snapshot_sent(id, Err("this node's data is damaged".to_owned()));
        }
    }

    /// Sets whether this node starts no election, even if its leader asks for one. It votes as usual.
    pub fn set_declines_leadership(&mut self, declines: bool) {
        self.role.set_declines(declines);
    }

    /// The leader's snapshot is installed, or the installation failed and everything is as it was.
    pub fn handle_snapshot_installed(&mut self, result: Result<(), String>) {
        let Some(meta) = self.follower.installing().cloned() else { return };
        let index = meta.index;
        if let Err(text) = &result {
            log::error!("snapshot at {index} not installed: {text}");
        } else if self.replica.replace_log(meta) {
            self.application.handle_installed(index);
            self.persistence.handle_log_replaced();
            self.sync_members();
        } else {
            self.fail(&format!("snapshot at {index} has replaced a log that does not match it"));
        }
        self.follower.handle_snapshot_installed(&mut self.replica, result.is_ok());
    }
}
