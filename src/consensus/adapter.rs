//! [`Consensus`]: start, calls into raft-rs, proposals and messages, application and compaction.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use raft::eraftpb::HardState;
use raft::{RawNode, StateRole};
use slog::Logger;

use super::application::Application;
use super::disk_full::DiskFull;
use super::failover::Failover;
use super::known_peers::KnownPeers;
use super::log_view::{LogView, handle};
use super::membership::{Ownership, Promotion, RaftMembers, is_only_voter, is_voter};
use super::membership_change::Transfer;
use super::peer_progress::LeaderState;
use super::promise::Promise;
use super::read_index::ReadIndexId;
use super::ready::Persistence;
use super::seeded_bugs::SeededBug;
use super::snapshots::PendingInstall;
use super::start::{conf_state, configurations, hard_state, is_bootstrap, raft_config};
use super::timer::PinnedTimeout;
use super::{Config, ConsensusError, Effect, Restored, logger};
use crate::base::{EntryKind, Index, NodeId, Payload, Prng, Term, Time, limits};
use crate::codec::membership::SnapshotMeta;
use crate::codec::moves::Moves;

/// The role that was announced last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionState {
    Leader(Term),
    Follower(Term, Option<NodeId>),
}

/// One node's part in Raft. See the module's description.
pub struct Consensus {
    pub(super) config: Config,
    pub(super) raft_config: raft::Config,
    logger: Logger,
    /// Absent once the node is unavailable.
    pub(super) raw: Option<RawNode<LogView>>,
    pub(super) unavailable: Option<String>,
    /// raft-rs was called since the last time when there was nothing to do.
    pub(super) touched: bool,
    pub(super) pin: PinnedTimeout,
    pub(super) tick: Duration,
    pub(super) next_tick: Time,
    pub(super) now: Time,
    pub(super) effects: VecDeque<Effect>,
    pub(super) persistence: Persistence,
    pub(super) watch: super::disk_stall::StallDetector,
    pub(super) membership: Ownership,
    pub(super) promotion: Option<Promotion>,
    pub(super) transfer: Option<Transfer>,
    /// The last index that was handed out for application, and the last that is applied.
    pub(super) handed_out: Index,
    pub(super) applied: Index,
    pub(super) application: Application,
    pub(super) announced: ElectionState,
    pub(super) disk_full: Option<DiskFull>,
    /// Present while raft-rs leads.
    pub(super) leadership: Option<LeaderState>,
    pub(super) prng: Prng,
    /// The id of the last read that was accepted.
    pub(super) read_tickets: ReadIndexId,
    /// More reads are about to come, so no round of labels begins.
    pub(super) gathers: bool,
    pub(super) peers: KnownPeers,
    pub(super) promise: Promise,
    pub(super) failover: Failover,
    /// A leader's snapshot that is being received or installed.
    pub(super) intake: Option<PendingInstall>,
    /// The addresses that connected nodes gave for their answers.
    pub(super) callers: BTreeMap<NodeId, String>,
    /// New addresses of members that the configuration may not have yet.
    pub(super) moves: Moves,
    /// The leader with a conflicting history that was logged last, and its term.
    pub(super) logged_conflict: Option<(NodeId, Term)>,
    /// The term in which another node took over leadership without raising it.
    pub(super) taken_over: Option<Term>,
    /// How old the applied entries can be while another node leads.
    pub(super) staleness: super::staleness::Staleness,
    /// On a bootstrap start: the entry that the log has already, in place of raft-rs's first.
    pub(super) bootstrap_entry: Option<(Index, Term)>,
    /// Term and index of the last entry that this node had and lost. It had acknowledged entries up to here.
    pub(super) lacks: Option<(Term, Index)>,
    /// The bug that a test has seeded.
    #[cfg(feature = "seeded-bugs")]
    pub(super) seeded_bugs: Option<super::seeded_bugs::SeededBug>,
}

impl Consensus {
    /// Starts from the content of the data directory. The only voter campaigns at once.
    ///
    /// # Errors
    /// A text, when log, snapshot and configuration do not fit together.
    pub fn new(config: Config, mut restored: Restored, now: Time) -> Result<Self, String> {
        let tick = (config.heartbeat / 5).max(Duration::from_millis(1));
        let raft_config = raft_config(&config, tick);
        let (in_force, committed) = configurations(&restored);
        let stored = (restored.term, restored.voted_for);
        let bootstrap = is_bootstrap(&restored, &config);
        let snapshot = restored.snapshot.clone();
        let first_entry = if bootstrap { restored.entries.pop() } else { None };
        let mut log = if bootstrap {
            LogView::new(limits::LOG_CACHE_BYTES_MAX)
        } else {
            LogView::restore(&mut restored, limits::LOG_CACHE_BYTES_MAX)?
        };
        let (hard_state, raised) =
            if bootstrap { (HardState::default(), false) } else { hard_state(&log, &restored) };
        let bootstrap_entry = first_entry.map(|entry| {
            log.stage(entry.index, entry.term, entry.kind, entry.payload);
            (entry.index, entry.term)
        });
        if let Some(snapshot) = snapshot {
            let conf_state = conf_state(&RaftMembers::of(&snapshot.configuration, None, None));
            log.set_snapshot(snapshot, conf_state);
        }
        let (applied, term) = (Index(hard_state.commit), Term(hard_state.term));
        let mut consensus = Self {
            pin: PinnedTimeout::new(config.seed, raft_config.election_tick),
            watch: super::disk_stall::StallDetector::new(raft_config.election_tick),
            // For the numbers of labels.
            prng: Prng::new(!config.seed),
            config,
            raft_config,
            logger: logger::forwarding(),
            raw: None,
            unavailable: None,
            touched: true,
            tick,
            next_tick: now.after(tick),
            now,
            effects: VecDeque::new(),
            persistence: Persistence::new(stored),
            membership: Ownership::new(in_force, committed),
            promotion: None,
            transfer: None,
            handed_out: applied,
            applied,
            application: Application::default(),
            announced: ElectionState::Follower(term, None),
            disk_full: None,
            leadership: None,
            read_tickets: ReadIndexId::default(),
            gathers: false,
            peers: KnownPeers::default(),
            promise: Promise::default(),
            failover: Failover::default(),
            intake: None,
            callers: BTreeMap::new(),
            moves: Moves::default(),
            logged_conflict: None,
            taken_over: None,
            staleness: super::staleness::Staleness::default(),
            bootstrap_entry,
            lacks: restored.lacks,
            #[cfg(feature = "seeded-bugs")]
            seeded_bugs: super::seeded_bugs::PLANTED.get(),
        };
        consensus.launch(log, hard_state)?;
        consensus.begin(raised.then_some(term));
        match consensus.unavailable {
            Some(text) => Err(text),
            None => Ok(consensus),
        }
    }

    /// The first steps after a start. `raised`: the term, if it is higher than the stored one.
    fn begin(&mut self, raised: Option<Term>) {
        // Only the configuration in force counts: offline recovery may just have made this node the only
        // voter.
        if is_only_voter(self.configuration(), self.config.id) {
            self.call("campaign", RawNode::campaign);
            return;
        }
        if !self.has_bug(SeededBug::NoWaitAfterStart) {
            self.promise = Promise::after_start(self.now);
        }
        if let Some(term) = raised {
            self.persist_metadata(term, NodeId(0));
        }
    }

    /// Starts raft-rs on a log, as a follower.
    pub(super) fn launch(&mut self, mut log: LogView, hard_state: HardState) -> Result<(), String> {
        let members = self.raft_members();
        log.set_initial_state(hard_state, conf_state(&members));
        self.raft_config.applied = self.handed_out.0;
        let (config, logger) = (&self.raft_config, &self.logger);
        // After a panic the half-made node is dropped, so no inconsistent state can be seen.
        let made = catch_unwind(AssertUnwindSafe(|| RawNode::new(config, log, logger)));
        let mut raw = match made {
            Ok(Ok(raw)) => raw,
            Ok(Err(error)) => return Err(error.to_string()),
            Err(panic) => return Err(panic_text(panic.as_ref()).to_owned()),
        };
        self.pin.set(&mut raw);
        self.raw = Some(raw);
        self.pin_payloads();
        Ok(())
    }

    /// One call into raft-rs. Its assertions make this node unavailable instead of ending the process. `None`
    /// when the node is, or became, unavailable.
    pub(super) fn call<R>(&mut self, what: &str, call: impl FnOnce(&mut RawNode<LogView>) -> R) -> Option<R> {
        let later = self.defers_commit();
        let raw = self.raw.as_mut()?;
        raw.skip_bcast_commit(later);
        self.touched = true;
        // After a panic the node is dropped, whatever state it is in.
        match catch_unwind(AssertUnwindSafe(|| call(raw))) {
            Ok(value) => {
                self.pin.set(raw);
                if LeaderState::follow(&mut self.leadership, raw, self.config.heartbeat, &mut self.prng) {
                    self.peers.handle_new_term();
                    self.begin_supply();
                }
                Some(value)
            }
            Err(panic) => {
                self.fail(&format!("broken invariant ({what}): {}", panic_text(panic.as_ref())));
                None
            }
        }
    }

    /// Leadership has begun or ended: the log's state for peers belonged to the last one.
    fn begin_supply(&mut self) {
        let Some(raw) = &mut self.raw else { return };
        #[cfg(test)]
        if self.seeded_bugs == Some(SeededBug::LastingPause) {
            return raw.mut_store().begin_supply_wrongly();
        }
        raw.mut_store().begin_supply();
    }

    /// Makes this node unavailable, for good.
    pub fn fail(&mut self, text: &str) {
        if self.unavailable.is_none() {
            log::error!("node {} at {} is unavailable: {text}", self.config.id, self.config.address);
            self.unavailable = Some(text.to_owned());
            self.raw = None;
            // Callers that wait for the end of a transfer get no other event.
            self.effects.retain(|effect| matches!(effect, Effect::TransferEnded { .. }));
            self.effects.push_back(Effect::Unavailable { text: text.to_owned() });
            self.check_transfer();
        }
    }

    /// Appends an entry to this node's log. The entry is committed when an [`Effect::Apply`] holds one with
    /// this index *and* term.
    ///
    /// # Errors
    /// [`ConsensusError`]; nothing was appended.
    ///
    /// # Panics
    /// When the payload is empty or not a multiple of 8 bytes long (peers cut entries at such boundaries), or
    /// when `kind` is a configuration, which only [`Consensus::propose_change`] may append.
    pub fn propose(&mut self, kind: EntryKind, payload: Payload) -> Result<(Index, Term), ConsensusError> {
        assert!(kind != EntryKind::Change, "proposal: a command or barrier expected, found a configuration");
        self.may_propose()?;
        if !self.is_only_voter() && !self.fits_backlog(payload.len()) {
            if payload.len() as u64 > limits::BACKLOG_BYTES_MAX {
                // Appended while this node was the only voter, and too large to send: the entry ends with the
                // leadership.
                self.step_down();
                return Err(ConsensusError::NotLeader);
            }
            return Err(ConsensusError::Backlog);
        }
        self.append(kind, payload)
    }

    /// Bytes of pages that one transaction may change. The only voter also commits what fits no message.
    #[must_use]
    pub fn transaction_max(&self) -> u64 {
        match self.is_only_voter() {
            true => limits::TRANSACTION_BYTES_MAX,
            false => limits::REPLICATED_TRANSACTION_BYTES_MAX,
        }
    }

    /// Whether the uncommitted entries and `more` bytes fit one message.
    pub(super) fn fits_backlog(&self, more: usize) -> bool {
        let Some(raw) = &self.raw else { return false };
        let (committed, last) = (raw.raft.raft_log.committed, raw.raft.raft_log.last_index());
        last - committed < limits::BACKLOG_ENTRIES_MAX
            && raw.store().has_room_after(committed, more as u64, limits::BACKLOG_BYTES_MAX)
    }

    pub(super) fn may_propose(&self) -> Result<(), ConsensusError> {
        let Some(raw) = &self.raw else { return Err(ConsensusError::Unavailable) };
        if self.disk_full.as_ref().is_some_and(DiskFull::leads) {
            return Err(ConsensusError::OutOfSpace);
        }
        // After proposing its own removal a leader appends no more: the term may be used by another leader.
        let leaves = !is_voter(&self.membership.in_force().configuration, self.config.id);
        if raw.raft.state != StateRole::Leader || leaves || self.transfer.is_some() {
            return Err(ConsensusError::NotLeader);
        }
        Ok(())
    }

    pub(super) fn append(
        &mut self,
        kind: EntryKind,
        payload: Payload,
    ) -> Result<(Index, Term), ConsensusError> {
        let len = payload.len();
        assert!(
            len > 0 && len.is_multiple_of(8),
            "proposal: a length that is a multiple of 8 expected, found {len}"
        );
        let appended = self.call("propose", |raw| {
            let index = Index(raw.raft.raft_log.last_index() + 1);
            let term = Term(raw.raft.term);
            raw.mut_store().stage(index, term, kind, payload);
            let (context, data) = handle(kind, len as u64);
            match raw.propose(context, data) {
                Ok(()) => Some((index, term)),
                Err(error) => {
                    log::debug!("proposal refused: {error}");
                    raw.mut_store().unstage(index, term);
                    None
                }
            }
        });
        appended.ok_or(ConsensusError::Unavailable)?.ok_or(ConsensusError::NotLeader)
    }

    /// Everything up to `index` is applied.
    pub fn handle_applied(&mut self, index: Index) {
        let index = index.min(self.handed_out);
        if index <= self.applied {
            return;
        }
        self.applied = index;
        self.call("applied", |raw| {
            if index.0 > raw.raft.raft_log.applied() {
                raw.advance_apply_to(index.0);
            }
        });
        if self.membership.handle_applied(index) {
            if self.has_bug(SeededBug::LateConfiguration) {
                self.membership.handle_stored(self.membership.committed().clone());
            }
            self.step_down_if_removed();
            self.sync_members();
        }
        self.pin_payloads();
        self.go_on_applying();
        self.check_round();
        self.check_staleness();
    }

    /// A snapshot is durable, and the log before `keep_from` may be dropped.
    pub fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) {
        let in_flight = self.first_awaited().unwrap_or(keep_from);
        let keep_from = keep_from.min(in_flight).min(snapshot.index.next()).min(self.applied.next());
        self.call("compact", |raw| {
            let conf_state = conf_state(&RaftMembers::of(&snapshot.configuration, None, None));
            raw.mut_store().set_snapshot(snapshot, conf_state);
            raw.mut_store().compact(keep_from);
        });
        self.end_pauses(|_, rest| rest.unreadable);
    }

    /// Lets the cache drop durable and applied payloads beyond its bound. A follower that gets partial appends
    /// also drops what it cannot apply yet: its leader may commit nothing until it has got them all.
    pub(super) fn pin_payloads(&mut self) {
        let (applied, replays) = (self.applied.0, self.application.reads());
        self.call("pin", |raw| {
            let log = &raw.raft.raft_log;
            let lags = raw.raft.leader_id != 0 && log.last_term() < raw.raft.term;
            let done = if lags && (log.committed <= applied || replays) {
                log.persisted
            } else {
                applied.min(log.persisted)
            };
            raw.mut_store().pin_after(Index(done));
        });
    }
}

pub(super) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    match (panic.downcast_ref::<String>(), panic.downcast_ref::<&'static str>()) {
        (Some(text), _) => text,
        (None, Some(text)) => text,
        (None, None) => "no text",
    }
}
