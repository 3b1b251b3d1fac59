//! Core: the state machine of a node. Events come in through `handle_*`, effects go out through
//! [`Core::poll_effect`], time is an argument. The core passes each event to the owner of its state, and what follows
//! from it to the next owner.
//!
//! Invariants: a reply that depends on a version is sent only when that version is committed, unless it is
//! blind (`clients/client/transactions.rs`). A request gets exactly one reply or a closed connection.
//! Loops that create effects run in a fixed order.
//!
//! This file routes time and the effects of consensus. `clients`, `cluster` and `storage` route the other events.

mod clients;
mod cluster;
mod report;
mod storage;
#[cfg(test)]
mod tests;

use super::clients::pages::PagesAccess;
use super::clients::{Clients, Closed};
use super::cluster::leader_monitor::LeaderMonitor;
use super::cluster::membership::Membership;
use super::cluster::peers::Peers;
use super::config::CoreConfig;
use super::effect::{Discarded, Effect, IdentityEffect, Outbox};
use super::memory_budget::Backpressure;
use super::replica::DataReplica;
use super::snapshots::create::Snapshotter;
use super::snapshots::install::Intake;
use super::status::NodeStatus;
use crate::base::{Entry, EntryKind, Event, Index, NodeId, Term, Time};
use crate::codec::command::commits_parts;
use crate::codec::peer::TakesParts;
use crate::consensus::{self, Consensus};
use crate::engine::Databases;
use crate::pages::Database;

/// The state that was loaded from the data directory at startup.
#[derive(Debug)]
pub struct RestoredNode {
    pub consensus: consensus::Restored,
    /// The index and term of the snapshot, 0 without one.
    pub snapshot: (Index, Term),
    pub databases: Vec<std::sync::Arc<Database>>,
}

pub struct Core {
    config: CoreConfig,
    consensus: Consensus,
    databases: Databases,
    replica: DataReplica,
    clients: Clients,
    peers: Peers,
    membership: Membership,
    leader_monitor: LeaderMonitor,
    snapshots: Snapshotter,
    intake: Intake,
    backpressure: Backpressure,
    outbox: Outbox,
}

impl Core {
    /// Creates a node from the state of its directory.
    ///
    /// # Errors
    /// Consensus refuses the log; the text says why.
    pub fn new(config: CoreConfig, restored: RestoredNode, now: Time) -> Result<Self, String> {
        let mut consensus = Consensus::new(config.consensus.clone(), restored.consensus, now)?;
        let mut databases = Databases::new(config.timeouts, config.page_size, config.sqlite_version)
            .with_seed(config.consensus.seed)
            .staging_above(config.settings.parts.staged_above)
            .skipping_read_checks(consensus.has_bug(consensus::SeededBug::UncheckedReads));
        databases.set_takes_pages(config.settings.pages == PagesAccess::Write);
        for database in restored.databases {
            databases.insert(database);
        }
        databases.note_snapshot(restored.snapshot.0);
        consensus.set_snapshot_size(databases.size().bytes);
        let snapshots = Snapshotter::new(config.snapshots, config.settings.keep_log, restored.snapshot)
            .ignoring_transactions(consensus.has_bug(consensus::SeededBug::SnapshotBetweenParts));
        let last =
            (consensus.last_index(), consensus.term_at(consensus.last_index()).unwrap_or(consensus.term()));
        let mut core = Self {
            replica: DataReplica::new(restored.snapshot, last, config.settings.parts),
            consensus,
            databases,
            clients: Clients::new(&config.settings),
            peers: Peers::default(),
            membership: Membership::new(&config),
            leader_monitor: LeaderMonitor::default(),
            snapshots,
            intake: Intake::default(),
            backpressure: Backpressure::default(),
            outbox: Outbox::default(),
            config,
        };
        core.run_until_idle(now);
        Ok(core)
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.outbox.pop()
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        Time::earliest([
            self.consensus.poll_timeout(),
            self.databases.poll_timeout(),
            self.replica.poll_timeout(),
            self.clients.poll_timeout(),
            self.membership.poll_timeout(),
            self.leader_monitor.poll_timeout(),
            self.intake.poll_timeout(),
            self.snapshots.poll_timeout(),
        ])
    }

    pub fn handle_time(&mut self, now: Time) {
        self.consensus.handle_time(now);
        let are_followers_full = self.consensus.lacks_storing_majority();
        self.replica.handle_followers(are_followers_full, &mut self.databases);
        if are_followers_full {
            self.with_clients(now, Clients::handle_followers_full);
        }
        self.clients.check_slow(&self.databases, now);
        self.databases.handle_timeout(now);
        self.release_frozen_locks(now);
        self.replica.handle_timeout(&mut self.databases, now);
        self.with_clients(now, Clients::apply_early_interrupts);
        if self.clients.are_readers_due(now) {
            let frees_page_file = self.snapshots.space_mut().take_ends_readers();
            self.with_clients(now, |clients, node| clients.check_readers(frees_page_file, node));
        }
        self.snapshots.handle_timeout(now);
        self.advance_quarantine(now);
        self.refuse_late_changes(now);
        self.membership.roles_mut().handle_timeout(now);
        self.run_until_idle(now);
    }

    /// Reports progress on SQLite's lock. While statements wait for it, `moves` is a counter that grows
    /// whenever one gets it. Call before `handle_time`.
    pub fn handle_sql_waits(&mut self, moves: Option<u64>) {
        self.consensus.handle_sql_waits(moves);
    }

    /// Records the ID of the longest-running disk operation, if any. Call before `handle_time`.
    pub fn handle_disk_waits(&mut self, oldest: Option<u64>) {
        self.consensus.handle_disk_waits(oldest);
    }

    /// A series of short statements begins and lasts until [`Self::end_burst`]. While a writer is about to
    /// run, finished transactions wait to share its entry and its sync.
    pub fn begin_burst(&mut self) {
        self.replica.begin_burst();
    }

    /// The series ends. Returns whether transactions had waited for this and are proposed now.
    pub fn end_burst(&mut self, now: impl FnOnce() -> Time) -> bool {
        let waited = self.replica.end_burst(&mut self.databases);
        if waited {
            self.run_until_idle(now());
        }
        waited
    }

    /// Entries or a heartbeat for this peer were not sent.
    pub fn handle_send_failed(&mut self, to: NodeId, now: Time) {
        self.consensus.handle_send_failed(to);
        self.run_until_idle(now);
    }

    /// Processes all consequences of an event until nothing is left to do.
    fn run_until_idle(&mut self, now: Time) {
        // A serving leader stays the leader until consensus has an effect, and most requests cause none.
        let mut still_serves = self.replica.is_ready();
        loop {
            self.run_queues(now);
            self.propose(now);
            let followed = self.follow_consensus(now);
            still_serves &= !followed;
            self.snapshots.follow_log(&mut self.consensus, &mut self.outbox, now);
            self.follow_disk_space();
            let released = self.with_clients(now, Clients::send_committed);
            let managed = self.membership.manage_roles(&mut self.consensus, &mut self.outbox, now)
                || self.begin_next_change(now)
                || self.move_lead(now)
                || self.advance_drain(now);
            if !followed && !released && !managed && !self.databases.has_touched() {
                break;
            }
        }
        self.consensus.watch_commits(now);
        if !still_serves {
            self.limit_transactions();
            if let Some(conn) = self.intake.cancel_if_abandoned(&mut self.consensus, &mut self.outbox, now) {
                self.peers.close(conn, "a snapshot transfer has stalled", &mut self.outbox, now);
            }
            let Self { config, consensus, replica, .. } = self;
            self.leader_monitor.log_changes(NodeStatus { config, consensus, replica, now }, &mut self.outbox);
            if self.consensus.end_moves() {
                self.outbox.push(Effect::EndMoves);
            }
        }
        if self.databases.has_garbage() || self.consensus.has_garbage() {
            let garbage = self.databases.take_garbage();
            let payloads = self.consensus.take_garbage();
            self.outbox.push(Effect::Drop(Discarded { garbage, payloads }));
        }
    }

    /// Limits transactions to one entry while a follower takes none in parts.
    fn limit_transactions(&mut self) {
        match self.consensus.least_part_taker() {
            Some((TakesParts::Never, id)) => {
                self.databases.limit_transactions(self.consensus.entry_bytes_max(), id);
            }
            _ => self.databases.limit_transactions(u64::MAX, NodeId(0)),
        }
    }

    fn propose(&mut self, now: Time) {
        let Self { replica, consensus, databases, clients, outbox, .. } = self;
        if let Err(refused) =
            replica.propose(consensus, databases, |conn| clients.commits_soon(conn), outbox, now)
        {
            log::warn!("a transaction was not accepted by the log: {refused:?}");
            self.step_down(None, now);
        }
    }

    /// Routes the effects of consensus. Returns whether there were any.
    fn follow_consensus(&mut self, now: Time) -> bool {
        let mut progressed = false;
        while let Some(effect) = self.consensus.poll_effect() {
            progressed = true;
            self.route_consensus_effect(effect, now);
        }
        if self.replica.begin_serving(&mut self.consensus, &mut self.databases) {
            for conn in self.clients.connections() {
                self.with_clients(now, |clients, node| clients.run_queued(conn, node));
            }
            self.membership.handle_serving(now);
        }
        self.with_peers(now, Peers::update_identity);
        progressed
    }

    fn route_consensus_effect(&mut self, effect: consensus::Effect, now: Time) {
        use consensus::Effect as Raft;
        match effect {
            Raft::Persist { ticket, truncate_from, entries, metadata } => {
                self.outbox.note(now, Event::Persist, [ticket, entries.len() as u64]);
                self.outbox.push(Effect::Persist { ticket, truncate_from, entries, metadata });
            }
            // A snapshot that is due must get its turn between two transactions in parts.
            Raft::Apply { entries } => {
                for run in
                    entries.split_inclusive(|it| it.kind == EntryKind::Command && commits_parts(&it.payload))
                {
                    if self.unavailable().is_none() {
                        self.apply(run, now);
                    }
                }
            }
            Raft::BecameLeader { term } => {
                log::info!("this node leads term {term}");
                self.outbox.note(now, Event::Leads, [term.0, 0]);
                self.leader_monitor.handle_elected();
                if let Some(loss) = self.consensus.take_leader_loss() {
                    self.clients.handle_elected(loss, now);
                }
                self.replica.handle_elected(&mut self.consensus, &mut self.databases);
            }
            Raft::BecameFollower { term, leader } => {
                self.outbox.note(now, Event::Follows, [term.0, leader.map_or(0, |id| id.0)]);
                self.step_down(None, now);
            }
            Raft::Rewound { index, term } => self.replica.handle_rewound((index, term)),
            Raft::KeepCopy { reason } => self.outbox.push(Effect::KeepCopy { reason }),
            Raft::EraseLog => self.outbox.push(Effect::EraseLog),
            Raft::StoreLineage(lineage) => self.outbox.push(Effect::StoreLineage(lineage)),
            Raft::Diverged { reason } => self.outbox.push(Effect::Identity(IdentityEffect::Diverged(reason))),
            Raft::Unavailable { text } => {
                log::error!("this node is unavailable: {text}");
                self.outbox.push(Effect::Alert(format!("this node is unavailable: {text}")));
                self.outbox.note(now, Event::Unavailable, [self.consensus.term().0, 0]);
                self.outbox.recorder().log();
                self.step_down(Some(text), now);
            }
            Raft::OutOfSpace { lost_from } => {
                self.outbox.note(now, Event::Full, [lost_from.0, 0]);
                let held = self.replica.handle_full(lost_from, &mut self.databases);
                self.with_clients(now, |clients, node| clients.handle_versions_lost(&held, node));
                self.membership.handle_entries_lost(lost_from);
                self.report_changes(now);
            }
            Raft::Send { to, address, message } => {
                self.outbox.push(Effect::SendPeer { to, address, message })
            }
            Raft::SendSnapshot { to, address, term, meta } => {
                self.snapshots.handle_sending();
                self.outbox.push(Effect::SendSnapshot { to, address, term, wanted: (meta.term, meta.index) });
            }
            Raft::Connect { to, address } => self.outbox.push(Effect::ConnectPeer { to, address }),
            Raft::ProbeLeader { probe, id, address } => {
                let timeout = self.config.consensus.election_timeout;
                self.outbox.push(Effect::ProbeLeader { probe, id, address, timeout });
            }
            Raft::SnapshotWanted { covering } => self.make_snapshot_covering(covering, now),
            Raft::ReadEntries { first, last } => self.read_entries(first, last, now),
            Raft::ReadsReady { up_to } => {
                self.with_clients(now, |clients, node| clients.handle_reads_confirmed(up_to, node));
            }
            Raft::PromotionEnded { id, outcome } => {
                self.membership.handle_promotion_ended(id, outcome);
                self.report_changes(now);
            }
            Raft::TransferEnded { target, given_up } => {
                self.membership.handle_transfer_ended(target, given_up, &self.consensus, now);
                self.report_changes(now);
            }
        }
    }

    /// Applies committed entries, and starts a snapshot after them if one is due.
    fn apply(&mut self, entries: &[Entry], now: Time) {
        let last = entries.last().map(|entry| entry.index);
        self.outbox.note(now, Event::Apply, [last.map_or(0, |index| index.0), entries.len() as u64]);
        for entry in entries {
            if let Err(failure) = self.replica.apply(entry, &mut self.databases, now) {
                log::error!("{failure}");
                self.consensus.fail(&failure.to_string());
                return self.step_down(Some(failure.to_string()), now);
            }
            self.replica.verification_mut().handle_applied(entry, &self.databases, &mut self.outbox);
            if let Some(event) = self.replica.quarantine().replacement(entry) {
                self.update_quarantine(event, now);
            }
            if entry.kind == EntryKind::Change {
                self.forget_removed_members();
                self.membership.handle_applied(entry.index, entry.term);
                self.report_changes(now);
            }
            self.clients.handle_applied(entry, &self.databases);
            self.snapshots.handle_applied(entry, now);
        }
        if let Some(last) = last {
            self.consensus.handle_applied(last);
        }
        self.snapshots.space_mut().handle_size(self.databases.size());
        if self.snapshots.is_due(&self.replica, &self.consensus, self.databases.size()) {
            self.start_usual_snapshot();
        }
    }

    /// Makes this node a follower or, given a `failure`, permanently unavailable.
    fn step_down(&mut self, failure: Option<String>, now: Time) {
        let led = self.replica.is_leading();
        let held = self.replica.step_down(failure, &mut self.databases);
        debug_assert!(
            held.iter().all(|conn| self.clients.holds_reply(*conn)),
            "only a held reply waits for a version"
        );
        self.membership.handle_leadership_lost();
        self.report_changes(now);
        let closed = if led || self.unavailable().is_some() { Closed::All } else { Closed::AllButReaders };
        self.with_clients(now, |clients, node| clients.close_databases(closed, node));
        self.membership.roles_mut().handle_leading(false, now);
    }
}
