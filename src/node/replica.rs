//! This node's copy of the databases, and the log behind it: proposes finished transactions, applies committed entries,
//! and decides whether the databases take writes. The replica knows nothing of clients or peers.

use super::effect::{Effect, Outbox};
use super::last_writes::{LastWrites, Leader, WriteIndexes};
use super::quarantine::Quarantine;
use super::shortage::Shortage;
use super::verification::Verification;
use crate::base::histogram::Latencies;
use crate::base::{Entry, EntryKind, Event, Index, Resource, Term, Time};
use crate::codec::command::{encode_undo, is_part};
use crate::codec::peer::TakesParts;
use crate::consensus::{Consensus, ConsensusError, SeededBug};
use crate::engine::apply::{Applier, ApplyFailure, Known, PartsProgress};
use crate::engine::proposer::{PartSizes, Proposer, Splitting, StagedResult};
use crate::engine::{ConnectionId, Databases};
use crate::pages::CommitDenied;

/// What the node can do for clients. `is_full`: the log takes no entries, so the leader serves only reads.
#[derive(Debug, Default)]
enum NodeState {
    /// Another node leads, or none does.
    #[default]
    Following,
    /// The node leads, but has not applied an entry of its own term yet: requests wait.
    Elected {
        is_full: bool,
    },
    Serving {
        is_full: bool,
    },
    /// The node serves nobody any more, for this reason.
    Failed(String),
}

/// Connects the databases to the log, and tracks whether this node serves as the leader.
#[derive(Default)]
pub(super) struct DataReplica {
    state: NodeState,
    shortage: Shortage,
    part_sizes: PartSizes,
    proposer: Proposer,
    applier: Applier,
    applied: (Index, Term),
    /// Entries that were applied since the start.
    entries: u64,
    entry_bytes: u64,
    verification: Verification,
    quarantine: Quarantine,
    writes: WriteIndexes,
    /// The node is about to stop, and proposes no more transactions.
    have_writes_ended: bool,
}

impl DataReplica {
    /// A follower whose databases are those of a snapshot at this entry, and whose log ends with the entry `last`.
    pub fn new(applied: (Index, Term), last: (Index, Term), part_sizes: PartSizes) -> Self {
        let mut replica = Self { part_sizes, writes: WriteIndexes::new(last), ..Self::default() };
        replica.handle_restored(applied);
        replica
    }

    pub fn verification(&self) -> &Verification {
        &self.verification
    }

    pub fn verification_mut(&mut self) -> &mut Verification {
        &mut self.verification
    }

    pub fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }

    pub fn quarantine_mut(&mut self) -> &mut Quarantine {
        &mut self.quarantine
    }

    pub fn is_leading(&self) -> bool {
        matches!(self.state, NodeState::Elected { .. } | NodeState::Serving { .. })
    }

    /// Whether this node leads and serves clients: an entry of its own term is applied.
    pub fn is_ready(&self) -> bool {
        matches!(self.state, NodeState::Serving { .. })
    }

    /// The reason why this node is unavailable, if it is.
    pub fn unavailable(&self) -> Option<&str> {
        if let NodeState::Failed(text) = &self.state { Some(text) } else { None }
    }

    /// Why the log refuses entries, or why it last did.
    pub fn shortage(&self) -> CommitDenied {
        self.shortage.cause()
    }

    /// The last entry that was applied.
    pub fn applied(&self) -> (Index, Term) {
        self.applied
    }

    pub fn applied_index(&self) -> Index {
        self.applied.0
    }

    /// Whether the applied entries end in the middle of a transaction.
    pub fn is_within_transaction(&self) -> bool {
        self.applier.is_within_transaction()
    }

    /// Whether that transaction is one of an old release of the C library, whose entries no stream can follow.
    pub fn has_unfinished_frames(&self) -> bool {
        self.applier.has_unfinished_frames()
    }

    /// Whether this leader has a large transaction whose last entry is not in the log yet.
    pub fn has_large_transaction(&self) -> bool {
        self.proposer.has_large()
    }

    /// How far the transaction in parts has come, if the applied entries end within one.
    pub fn parts_progress(&self) -> Option<PartsProgress> {
        self.applier.progress()
    }

    /// The number of entries that were applied since the start, and their bytes.
    pub fn applied_totals(&self) -> (u64, u64) {
        (self.entries, self.entry_bytes)
    }

    /// The number of transactions that were committed while this node led, and their latencies.
    pub fn committed(&self) -> (u64, Latencies) {
        self.proposer.committed()
    }

    /// Transactions that are not in the log yet wait from now on, as during a leadership transfer.
    pub fn end_writes(&mut self) {
        self.have_writes_ended = true;
    }

    pub fn last_writes(&self, consensus: &Consensus) -> LastWrites {
        let leader = match consensus.leader() {
            _ if self.is_leading() => Leader::Own,
            Some(_) => Leader::Other,
            None => Leader::None,
        };
        self.writes.last(leader, self.applied, self.proposer.in_flight(), consensus.durable_commit_index())
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        Time::earliest([self.proposer.poll_timeout(), self.quarantine.poll_timeout()])
    }

    pub fn handle_timeout(&mut self, databases: &mut Databases, now: Time) {
        self.proposer.handle_timeout(databases, now);
    }

    pub fn begin_burst(&mut self) {
        self.proposer.begin_burst();
    }

    /// Returns whether transactions had waited for the end of the burst.
    pub fn end_burst(&mut self, databases: &mut Databases) -> bool {
        self.proposer.end_burst(databases)
    }

    /// Proposes finished transactions. They may be delayed to share an entry with a client that
    /// `commits_soon`.
    ///
    /// # Errors
    /// Leadership is lost, and with it a transaction that can never be committed.
    pub fn propose(
        &mut self,
        consensus: &mut Consensus,
        databases: &mut Databases,
        commits_soon: impl Fn(ConnectionId) -> bool,
        outbox: &mut Outbox,
        now: Time,
    ) -> Result<(), ConsensusError> {
        if !self.proposer.may_have_next(databases) && !self.has_unfinished_frames() {
            return Ok(());
        }
        // Transactions wait during a leadership transfer. If the transfer fails they continue. Otherwise they
        // never left this node, and their clients get an error that says so.
        if !self.is_leading() || !consensus.takes_proposals() || self.have_writes_ended {
            return Ok(());
        }
        if self.has_unfinished_frames() && !self.proposer.has_undone() {
            // Otherwise the pages of the unfinished transaction would become part of this leader's first one,
            // on all other servers.
            if consensus.propose(EntryKind::Command, encode_undo()).is_err() {
                return Ok(());
            }
            self.proposer.note_undone();
        }
        loop {
            let proposal = match self.proposer.next(databases, &commits_soon, now) {
                Ok(Some(proposal)) => proposal,
                Ok(None) if self.read_staged(consensus, databases, outbox) => continue,
                Ok(None) => break,
                Err(broken) => {
                    consensus.fail(&broken.to_string());
                    break;
                }
            };
            match consensus.propose(EntryKind::Command, proposal.payload.clone()) {
                Ok((index, term)) => {
                    outbox.note(now, Event::Proposed, [index.0, term.0]);
                    self.proposer.handle_proposed(&proposal, index, term, now);
                    if consensus.has_bug(SeededBug::RepeatedProposal) {
                        self.proposer.put_back(proposal);
                    }
                }
                Err(ConsensusError::Backlog) => {
                    self.proposer.put_back(proposal);
                    break;
                }
                Err(refused) => return Err(refused),
            }
        }
        Ok(())
    }

    /// Requests the next pages of a large transaction. Returns whether they are there already.
    fn read_staged(&mut self, consensus: &mut Consensus, databases: &Databases, outbox: &mut Outbox) -> bool {
        let splitting = || splitting(self.part_sizes, consensus, databases);
        match self.proposer.poll_read(splitting) {
            Some(read) if read.may_block() => outbox.push(Effect::ReadStaged(read)),
            Some(read) => return self.handle_staged_read(read.run(), consensus),
            None => {}
        }
        false
    }

    /// Takes pages of a large transaction, and returns whether they could be read. If not, only the end of the term can
    /// discard the transaction: later versions build on it.
    pub fn handle_staged_read(&mut self, read: StagedResult, consensus: &mut Consensus) -> bool {
        let handled = self.proposer.handle_read(read);
        if let Err(error) = &handled {
            log::error!("a large transaction cannot be committed, so this node steps down: {error}");
            consensus.end_term();
        }
        handled.is_ok()
    }

    /// Forgets the proposals of a term that has ended.
    fn end_proposals(&mut self, databases: &mut Databases) {
        // Without this, a full disk could keep the entry of the next term out, and the parts any snapshot.
        if let Some(first) = self.proposer.clear() {
            self.applier.abandon(first, databases);
        }
    }

    /// Applies a committed entry.
    ///
    /// # Errors
    /// The entry is invalid, or an invariant is broken. The entry does not count as applied, so no snapshot will cover it.
    pub fn apply(&mut self, entry: &Entry, databases: &mut Databases, now: Time) -> Result<(), ApplyFailure> {
        let known = (self.proposer.handle_committed(databases, entry.index, entry.term, now))
            .map_err(|broken| ApplyFailure { index: entry.index, reason: broken.to_string() })?;
        let is_own = matches!(known, Known::Versions);
        self.applier.apply(databases, entry, known)?;
        if entry.kind == EntryKind::Command && !is_part(&entry.payload) {
            self.writes.handle_applied(entry.index, is_own);
        }
        self.applied = (entry.index, entry.term);
        self.entries += 1;
        self.entry_bytes = self.entry_bytes.saturating_add(entry.payload.len() as u64);
        Ok(())
    }

    /// The databases were replaced by those of a snapshot at this entry: earlier entries do not count.
    pub fn handle_restored(&mut self, applied: (Index, Term)) {
        self.applier = Applier::default();
        self.applied = applied;
        self.writes.handle_restored(applied.0);
        self.verification.handle_restored(applied.0);
    }

    /// The barriers after this entry were dropped from the log. They had changed no database.
    pub fn handle_rewound(&mut self, applied: (Index, Term)) {
        self.applied = applied;
    }

    /// This node has won an election, or continues to lead in a new term now that its log accepts entries
    /// again.
    pub fn handle_elected(&mut self, consensus: &mut Consensus, databases: &mut Databases) {
        match self.state {
            NodeState::Following | NodeState::Elected { .. } => {
                self.state = NodeState::Elected { is_full: false }
            }
            NodeState::Serving { is_full: true } => {
                log::info!("disk space is available again: writes are accepted");
                self.state = NodeState::Serving { is_full: false };
                databases.set_writable(Ok(()));
                consensus.correct_own_address();
            }
            NodeState::Serving { is_full: false } | NodeState::Failed(_) => {}
        }
    }

    /// Begins to serve clients once this leader has applied an entry of its term. Returns whether this call
    /// has made the change.
    pub fn begin_serving(&mut self, consensus: &mut Consensus, databases: &mut Databases) -> bool {
        let NodeState::Elected { is_full } = self.state else { return false };
        if !consensus.has_applied_own_term() {
            return false;
        }
        self.state = NodeState::Serving { is_full };
        consensus.correct_own_address();
        self.refuse_writes(is_full, databases);
        true
    }

    /// A write of the log was refused with this text, and may succeed later.
    pub fn handle_refused(&mut self, lacks: Resource, text: &str, databases: &mut Databases, now: Time) {
        self.shortage.handle_refused(lacks, text, now);
        if matches!(self.state, NodeState::Serving { is_full: true }) {
            // The cause may be another one now.
            self.refuse_writes(true, databases);
        }
    }

    /// The disk is full: proposals that are not durable are lost, and writes are refused until there is space again.
    /// Returns the clients whose replies waited for a lost version.
    pub fn handle_full(&mut self, lost_from: Index, databases: &mut Databases) -> Vec<ConnectionId> {
        log::error!("{}: log entries from {lost_from} on are lost, writes are refused", self.shortage);
        if let NodeState::Elected { is_full } | NodeState::Serving { is_full } = &mut self.state {
            *is_full = true;
        }
        self.end_proposals(databases);
        self.refuse_writes(true, databases);
        databases.discard_speculative()
    }

    /// Refuses writes while too many followers store no entries, and accepts them again afterwards.
    pub fn handle_followers(&mut self, are_full: bool, databases: &mut Databases) {
        let were_full = self.shortage.replace_of_followers(are_full);
        if are_full && !were_full {
            log::error!("too many voters do not store new entries: writes are refused");
        }
        if let NodeState::Serving { is_full } = self.state
            && (are_full || were_full)
        {
            self.refuse_writes(are_full || is_full, databases);
        }
    }

    fn refuse_writes(&self, refuses: bool, databases: &mut Databases) {
        databases.set_writable(if refuses { Err(self.shortage()) } else { Ok(()) });
    }

    /// Makes this node a follower or, given a `failure`, permanently unavailable. Uncommitted versions are
    /// discarded. Returns the clients whose replies waited for one.
    pub fn step_down(&mut self, failure: Option<String>, databases: &mut Databases) -> Vec<ConnectionId> {
        let reason = if self.is_leading() { CommitDenied::LeadershipLost } else { CommitDenied::NotLeader };
        match failure {
            Some(text) => self.state = NodeState::Failed(text),
            None if self.is_leading() => self.state = NodeState::Following,
            None => {}
        }
        self.end_proposals(databases);
        databases.set_writable(Err(reason));
        let held = databases.discard_speculative();
        databases.set_writable(Err(CommitDenied::NotLeader));
        held
    }
}

/// Parts are used only where they are needed, unless all replicas have a memory budget: the C library cannot read them.
fn splitting(sizes: PartSizes, consensus: &Consensus, databases: &Databases) -> Splitting {
    let own = TakesParts::of_this_library(databases.page_store().is_some());
    let above = match consensus.least_part_taker().map_or(own, |(takes, _)| takes.min(own)) {
        TakesParts::Never => u64::MAX,
        TakesParts::IfNeeded => sizes.unbudgeted_above,
        TakesParts::IfLarge => sizes.staged_above,
    };
    Splitting { above: above.min(consensus.entry_bytes_max()), part_bytes: sizes.part }
}
