//! Core: the state machine of a node. Events come in through `handle_*`, effects go out through
//! [`Core::poll_effect`], time is an argument.
//!
//! Invariants: a reply that depends on a version leaves only when that version is committed, unless it is
//! provisional (`clients/transactions.rs`). A request gets exactly one reply or a closed connection.
//! Loops that create effects run in a fixed order.
//!
//! `impl Core` stands in these files:
//! - here: `handle_time`, `handle_*_waits`, `handle_persisted`, `handle_persist_failed`, `.._send_failed`
//! - `clients/mod.rs`: `handle_connected`, `_bytes`, `_written`, `_gone`, `_sql_opened`, `_sql_closed`
//! - `clients/statements.rs`: `handle_sql_ran`
//! - `cluster/admission.rs`: `handle_identity_event`
//! - `cluster/membership.rs`: `handle_node_request`
//! - `cluster/peers.rs`: `handle_peer_bytes`, `handle_unreachable`, `handle_probed`, `handle_stop`
//! - `cluster/roles.rs`: `handle_described`, `handle_handover`
//! - `snapshots/create.rs`: `handle_snapshot`, `handle_snapshot_unsent`; `snapshots/space.rs`: `handle_file_usage`
//! - `snapshots/install.rs`: `handle_intake_*`, `handle_snapshot_*`, `handle_restored`, `handle_entries_read`
//! - `memory_budget.rs`: `handle_page_event`
//! - without `handle_*`: `stats.rs`, `cluster/{identity,leader_monitor}.rs`, and reads, dumps and limits in `clients`

mod apply;

use std::collections::{BTreeMap, VecDeque};

use super::clients::drain::Drain;
use super::clients::pages::PagesAccess;
use super::clients::reader_limits::Readers;
use super::clients::{Client, Closed};
use super::cluster::admission::ClusterAdmission;
use super::cluster::identity::Impostor;
use super::cluster::leader_monitor::LeaderMonitor;
use super::cluster::membership::{ChangeRequester, Pending};
use super::cluster::peers::Inbound;
use super::cluster::roles::Roles;
use super::disk_space::DiskSpace;
use super::effect::{Discarded, Effect};
use super::logged::Logged;
use super::memory_budget::Backpressure;
use super::shortage::Shortage;
use super::snapshots::install::SnapshotIntake;
use super::snapshots::policy::{SnapshotPolicy, SnapshotSchedule};
use super::stats::Counters;
use crate::base::{EntryKind, Event, FlightRecorder, Index, NodeId, Resource, Term, Time};
use crate::codec::command::encode_undo;
use crate::codec::membership::SnapshotMeta;
use crate::consensus::{self, Consensus, ReadIndexId};
use crate::engine::apply::Applier;
use crate::engine::proposer::Proposer;
use crate::engine::{ConnectionId, Databases, Timeouts};
use crate::pages::{CommitDenied, Database};
use crate::roles::{Manager, Targets};

#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub consensus: consensus::Config,
    pub failure_domain: u64,
    pub snapshots: SnapshotPolicy,
    pub timeouts: Timeouts,
    pub page_size: u32,
    /// SQLite's version number, for the first page of new databases.
    pub sqlite_version: u32,
}

/// State that a start found in the directory.
#[derive(Debug)]
pub struct RestoredNode {
    pub consensus: consensus::Restored,
    /// The index and term of the snapshot, 0 without one.
    pub snapshot: (Index, Term),
    pub databases: Vec<std::sync::Arc<Database>>,
}

pub struct Core {
    pub(super) config: CoreConfig,
    pub(super) consensus: Consensus,
    pub(super) databases: Databases,
    pub(super) clients: BTreeMap<ConnectionId, Client>,
    /// Connections that other servers opened; each begins as a client's.
    pub(super) inbound: BTreeMap<ConnectionId, Inbound>,
    /// A leader's snapshot that is being received.
    pub(super) intake: Option<SnapshotIntake>,
    pub(super) effects: VecDeque<Effect>,
    pub(super) weight: u64,
    pub(super) expiry: crate::codec::client::front_end::Expiry,
    /// Requesters that wait for a change of the cluster, in order.
    pub(super) changes: VecDeque<(ChangeRequester, Pending)>,
    /// Clients that wait to begin such a change, each with its deadline.
    pub(super) queued_changes: VecDeque<(ConnectionId, Time)>,
    pub(super) roles: Roles,
    /// Requested read indexes of this leadership and their clients, in order.
    pub(super) reads: VecDeque<(ReadIndexId, ConnectionId)>,
    /// Interrupts that arrived together with their statements, and when each takes effect.
    pub(super) early_interrupts: VecDeque<(Time, ConnectionId, u64)>,
    pub(super) readers: Readers,
    /// What clients may do with pages.
    pub(super) pages_access: PagesAccess,
    pub(super) drain: Drain,
    pub(super) leader_monitor: LeaderMonitor,
    /// Lines about other servers, which must not keep out those about a full disk.
    pub(super) logged: Logged,
    pub(super) logged_full: Logged,
    pub(super) shortage: Shortage,
    /// Servers that use the id of a member, by id and address.
    pub(super) impostors: BTreeMap<(NodeId, String), Impostor>,
    pub(super) admission: ClusterAdmission,
    pub(super) counters: Counters,
    pub(super) recorder: FlightRecorder,
    pub(super) proposer: Proposer,
    pub(super) applier: Applier,
    pub(super) schedule: SnapshotSchedule,
    pub(super) space: DiskSpace,
    pub(super) snapshot_in_flight: Option<(SnapshotMeta, u64)>,
    /// The node stops, and begins no snapshot any more.
    pub(super) stops: bool,
    pub(super) backpressure: Backpressure,
    pub(super) applied: (Index, Term),
    leading: bool,
    ready: bool,
    /// The disk is full: this node serves reads only.
    pub(super) full: bool,
    failed: Option<String>,
}

impl Core {
    /// Creates a node from the state of its directory.
    ///
    /// # Errors
    /// Consensus refuses the log; the text says why.
    pub fn new(config: CoreConfig, restored: RestoredNode, now: Time) -> Result<Self, String> {
        let consensus = Consensus::new(config.consensus.clone(), restored.consensus, now)?;
        let mut databases = Databases::new(config.timeouts, config.page_size, config.sqlite_version)
            .with_seed(config.consensus.seed)
            .skipping_read_checks(consensus.has_bug(consensus::SeededBug::UncheckedReads));
        restored.databases.into_iter().for_each(|database| {
            databases.insert(database);
        });
        let (index, term) = restored.snapshot;
        databases.note_snapshot(index.0);
        let no_roles = Manager::new(false, config.consensus.id, Targets { voters: 0, standbys: 0 });
        let mut core = Self {
            roles: Roles::new(no_roles),
            schedule: SnapshotSchedule::new(config.snapshots, index, term),
            consensus,
            config,
            databases,
            clients: BTreeMap::new(),
            inbound: BTreeMap::new(),
            intake: None,
            effects: VecDeque::new(),
            weight: 0,
            expiry: Default::default(),
            changes: VecDeque::new(),
            queued_changes: VecDeque::new(),
            reads: VecDeque::new(),
            early_interrupts: VecDeque::new(),
            readers: Readers::default(),
            pages_access: PagesAccess::Off,
            drain: Drain::None,
            leader_monitor: LeaderMonitor::default(),
            logged: Logged::default(),
            logged_full: Logged::default(),
            shortage: Shortage::default(),
            impostors: BTreeMap::new(),
            admission: ClusterAdmission::default(),
            counters: Counters::default(),
            recorder: FlightRecorder::default(),
            proposer: Proposer::default(),
            applier: Applier::default(),
            space: DiskSpace::new(),
            snapshot_in_flight: None,
            stops: false,
            backpressure: Backpressure::default(),
            applied: restored.snapshot,
            leading: false,
            ready: false,
            full: false,
            failed: None,
        };
        core.run_until_idle(now);
        Ok(core)
    }

    pub fn set_failure_domain(&mut self, code: u64) {
        self.config.failure_domain = code;
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let interrupt = self.early_interrupts.front().map(|&(at, ..)| at);
        let change = self.queued_changes.front().map(|&(_, until)| until);
        Time::earliest([
            self.consensus.poll_timeout(),
            self.databases.poll_timeout(),
            self.proposer.poll_timeout(),
            self.leader_monitor.poll_timeout(),
            self.readers.poll_timeout(),
            self.drain.poll_timeout(),
            self.roles.manager.poll_timeout(),
            self.intake_timeout(),
            interrupt,
            change,
        ])
    }

    pub fn handle_time(&mut self, now: Time) {
        self.consensus.handle_time(now);
        self.check_followers(now);
        self.databases.handle_timeout(now);
        self.release_frozen_locks(now);
        self.proposer.handle_timeout(&mut self.databases, now);
        self.apply_early_interrupts(now);
        self.check_readers(now);
        self.refuse_late_changes(now);
        self.roles.manager.handle_timeout(now);
        self.run_until_idle(now);
    }

    /// While statements wait for SQLite's lock: a number that grows when one gets it. Call before
    /// `handle_time`.
    pub fn handle_sql_waits(&mut self, moves: Option<u64>) {
        self.consensus.handle_sql_waits(moves);
    }

    /// The number of the disk operation that has run longest, if any runs. Call before `handle_time`.
    pub fn handle_disk_waits(&mut self, oldest: Option<u64>) {
        self.consensus.handle_disk_waits(oldest);
    }

    /// A series of short statements begins and lasts until [`Self::end_burst`]. While a writer is about to
    /// run, finished transactions wait for it and share its entry and its sync.
    pub fn begin_burst(&mut self) {
        self.proposer.begin_burst();
    }

    /// The series ends. Returns whether transactions had waited for this and are proposed now.
    pub fn end_burst(&mut self, now: impl FnOnce() -> Time) -> bool {
        let waited = self.proposer.end_burst(&mut self.databases);
        if waited {
            self.run_until_idle(now());
        }
        waited
    }

    /// The work of this ticket is durable.
    pub fn handle_persisted(&mut self, ticket: u64, now: Time) {
        self.recorder.note(now, Event::Persisted, [ticket, 0]);
        self.consensus.handle_persisted(ticket);
        self.run_until_idle(now);
    }

    /// The work of this ticket is not durable.
    pub fn handle_persist_failed(&mut self, ticket: u64, lacks: Option<Resource>, text: &str, now: Time) {
        let no_space = lacks.is_some();
        self.recorder.note(now, Event::NotPersisted, [ticket, u64::from(no_space)]);
        if let Some(lacks) = lacks {
            self.shortage.handle_refused(lacks, text, now);
            if !self.shortage.is_of_descriptors() {
                self.space.handle_refused();
            }
        } else {
            log::error!("the log could not be written: {text}");
        }
        self.consensus.handle_persist_failed(ticket, no_space);
        self.run_until_idle(now);
    }

    /// Entries or a heartbeat for this peer were not sent.
    pub fn handle_send_failed(&mut self, to: NodeId, now: Time) {
        self.consensus.handle_send_failed(to);
        self.run_until_idle(now);
    }

    /// The databases were replaced by those of a snapshot at this entry: earlier entries do not count.
    pub(super) fn restart_from(&mut self, index: Index, term: Term) {
        self.applier = Applier::default();
        self.applied = (index, term);
        self.schedule.handle_restored(index, term);
        self.space.handle_restored();
    }

    /// Whether this node leads and serves clients: an entry of its own term is applied.
    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    /// Whether this node has the only vote and will serve clients in a moment. It also waits until it has
    /// corrected its own address: before that it would refuse changes of members.
    #[must_use]
    pub fn is_about_to_lead(&self) -> bool {
        let settled = self.ready && !self.consensus.has_pending_change();
        !settled
            && self.failed.is_none()
            && !self.backpressure.is_replay_stalled()
            && self.consensus.is_only_voter()
    }

    /// The reason why this node is unavailable, if it is.
    #[must_use]
    pub fn unavailable(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    pub(super) fn applied_index(&self) -> Index {
        self.applied.0
    }

    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.leading
    }

    /// Processes all consequences of an event until nothing is left to do.
    pub(super) fn run_until_idle(&mut self, now: Time) {
        // A node that serves goes on leading until consensus has an effect, and most requests cause none.
        let mut still_serves = self.ready;
        loop {
            self.run_queues(now);
            self.propose(now);
            let followed = self.follow_consensus(now);
            still_serves &= !followed;
            self.follow_disk_space();
            let released = self.release(now);
            let managed = self.manage_roles(now) || self.begin_next_change(now) || self.advance_drain(now);
            if !followed && !released && !managed && !self.databases.has_touched() {
                break;
            }
        }
        if !still_serves {
            self.databases.limit_transactions(self.consensus.transaction_max());
            self.check_intake(now);
            self.log_leader(now);
            self.effects.extend(self.consensus.end_moves().then_some(Effect::EndMoves));
        }
        if self.databases.has_garbage() || self.consensus.has_garbage() {
            let (garbage, payloads) = (self.databases.take_garbage(), self.consensus.take_garbage());
            self.effects.push_back(Effect::Drop(Discarded { garbage, payloads }));
        }
    }

    fn propose(&mut self, now: Time) {
        if !self.proposer.may_have_next(&self.databases) && !self.applier.is_within_transaction() {
            return;
        }
        // Transactions wait during a leadership transfer. If it fails they go on. If it succeeds they never
        // left this node, and their clients get an error that says so.
        if !self.leading || !self.consensus.takes_proposals() {
            return;
        }
        if self.applier.is_within_transaction() && !self.proposer.has_undone() {
            // Else its pages would become part of this leader's first transaction, on all servers but this
            // one.
            if self.consensus.propose(EntryKind::Command, encode_undo()).is_err() {
                return;
            }
            self.proposer.note_undone();
        }
        while let Some(proposal) = self.next_proposal(now) {
            match self.consensus.propose(EntryKind::Command, proposal.payload.clone()) {
                Ok((index, term)) => {
                    self.recorder.note(now, Event::Proposed, [index.0, term.0]);
                    self.proposer.handle_proposed(&proposal, index, term, now);
                }
                Err(consensus::ConsensusError::Backlog) => {
                    self.proposer.put_back(proposal);
                    return;
                }
                Err(refused) => {
                    // Leadership is lost: this transaction can never be committed, and `lose_leadership`
                    // drops it.
                    log::warn!("a transaction was not accepted by the log: {refused:?}");
                    self.lose_leadership(now);
                    return;
                }
            }
        }
    }

    fn follow_consensus(&mut self, now: Time) -> bool {
        let mut progressed = false;
        while let Some(effect) = self.consensus.poll_effect() {
            progressed = true;
            match effect {
                consensus::Effect::Persist { ticket, truncate_from, entries, metadata } => {
                    self.recorder.note(now, Event::Persist, [ticket, entries.len() as u64]);
                    self.effects.push_back(Effect::Persist { ticket, truncate_from, entries, metadata });
                }
                consensus::Effect::Apply { entries } => self.apply(&entries, now),
                consensus::Effect::BecameLeader { term } => {
                    log::info!("this node leads term {term}");
                    self.recorder.note(now, Event::Leads, [term.0, 0]);
                    self.leading = true;
                    self.counters.elections_won += 1;
                    if std::mem::take(&mut self.full) && self.ready {
                        log::info!("disk space is available again: writes are accepted");
                        self.databases.set_writable(Ok(()));
                        self.consensus.correct_own_address();
                    }
                }
                consensus::Effect::BecameFollower { term, leader } => {
                    self.recorder.note(now, Event::Follows, [term.0, leader.map_or(0, |id| id.0)]);
                    self.lose_leadership(now);
                }
                consensus::Effect::Unavailable { text } => {
                    log::error!("this node is unavailable: {text}");
                    self.recorder.note(now, Event::Unavailable, [self.consensus.term().0, 0]);
                    self.recorder.log();
                    self.failed = Some(text);
                    self.lose_leadership(now);
                }
                consensus::Effect::Send { to, address, message } => {
                    self.effects.push_back(Effect::SendPeer { to, address, message });
                }
                consensus::Effect::SendSnapshot { to, address, term, meta } => {
                    let wanted = (meta.term, meta.index);
                    self.counters.snapshots.sent += 1;
                    self.effects.push_back(Effect::SendSnapshot { to, address, term, wanted });
                }
                consensus::Effect::Connect { to, address } => {
                    self.effects.push_back(Effect::ConnectPeer { to, address })
                }
                consensus::Effect::ProbeLeader { probe, id, address } => {
                    self.probe_leader(probe, id, address)
                }
                consensus::Effect::SnapshotWanted { covering } => self.make_snapshot_covering(covering, now),
                consensus::Effect::ReadEntries { first, last } => self.read_entries(first, last, now),
                consensus::Effect::OutOfSpace { lost_from } => self.run_out_of_space(lost_from, now),
                consensus::Effect::ReadsReady { up_to } => self.release_reads(up_to, now),
                other => self.follow_membership(other, now),
            }
        }
        self.check_ready(now);
        self.make_identity(now);
        self.include_members(now);
        progressed
    }

    fn check_ready(&mut self, now: Time) {
        if !self.ready && self.leading && self.consensus.has_applied_own_term() && self.failed.is_none() {
            self.ready = true;
            self.consensus.correct_own_address();
            self.databases.set_writable(if self.full { Err(CommitDenied::Full) } else { Ok(()) });
            self.run_queued_requests(now);
            self.roles.manager.handle_leading(true, now);
        }
    }

    /// Sends the replies whose versions are committed now.
    fn release(&mut self, now: Time) -> bool {
        let mut released = false;
        while let Some(conns) = self.databases.poll_released() {
            released = true;
            for conn in conns {
                self.send_held(conn, now);
            }
        }
        released
    }

    /// The disk is full. Proposals that are not durable are lost, and their writers get an error. Reads go
    /// on; writes are refused until there is room again.
    fn run_out_of_space(&mut self, lost_from: Index, now: Time) {
        log::error!("{}: log entries from {lost_from} on are lost, writes are refused", self.shortage);
        self.recorder.note(now, Event::Full, [lost_from.0, 0]);
        self.full = true;
        self.proposer.clear();
        self.databases.set_writable(Err(CommitDenied::Full));
        for conn in self.databases.discard_speculative() {
            self.fail_held(conn);
        }
        self.roll_back_provisional();
        self.fail_lost_changes(lost_from, now);
    }

    fn lose_leadership(&mut self, now: Time) {
        let led = self.leading || self.ready;
        (self.leading, self.ready, self.full) = (false, false, false);
        self.proposer.clear();
        self.reads.clear();
        let reason = if led { CommitDenied::LeadershipLost } else { CommitDenied::NotLeader };
        self.databases.set_writable(Err(reason));
        let failed = self.databases.discard_speculative();
        self.databases.set_writable(Err(CommitDenied::NotLeader));
        self.fail_changes(now);
        let closed = if led || self.failed.is_some() { Closed::All } else { Closed::AllButReaders };
        self.fail_clients(&failed, closed, now);
        self.roles.manager.handle_leading(false, now);
    }
}
