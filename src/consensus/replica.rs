//! [`RaftReplica`]: raft-rs with its log and the configurations in that log.
//!
//! Every call into raft-rs goes through [`RaftReplica::call`], so a broken invariant makes the node unavailable and does not
//! end the process. The replica knows nothing of leases, disks or clients, and produces no effects.

mod commit_gate;
mod status;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use raft::eraftpb::{ConfChange, ConfChangeType, HardState, Message as RaftMessage, MessageType, Snapshot};
use raft::{RawNode, StateRole};
use slog::Logger;

use self::commit_gate::CommitGate;
use super::log_view::{LogView, SnapshotPause, handle};
use super::membership::{ConfigurationTracker, Placed, RaftMembers};
use super::seeded_bugs::{Bugs, SeededBug};
use super::start::{Start, conf_state, configurations, raft_config, restore_log};
use super::timer::SeededTimeout;
use super::{Config, ConsensusError, Restored, logger};
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Term};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::codec::peer::{AppendResult, TakesParts};
use crate::consensus::part_takers::PartTakers;

#[expect(clippy::large_enum_variant, reason = "a node has one, and nearly always the large variant")]
enum State {
    Running(RawNode<LogView>),
    /// The node has permanently stopped taking part.
    Unavailable {
        text: String,
        reported: bool,
    },
}

/// This node's copy of the Raft state.
pub(super) struct RaftReplica {
    config: Config,
    state: State,
    raft_config: raft::Config,
    logger: Logger,
    election_timeout: SeededTimeout,
    configurations: ConfigurationTracker,
    /// raft-rs has been called since polling last found nothing to do.
    touched: bool,
    /// Followers get each new commit index at once, even without a change of members.
    commit_is_urgent: bool,
    /// Term and index of the last entry that this node had and lost. It had acknowledged entries up to here.
    lacks: Option<(Term, Index)>,
    /// The last entry that this node applied, as leader, before the entry was durable here.
    applied_ahead: Option<(Index, Term)>,
    gate: CommitGate,
    part_takers: PartTakers,
    bugs: Bugs,
}

impl RaftReplica {
    /// Starts raft-rs as a follower on the content of the data directory.
    pub(super) fn new(
        config: Config,
        mut restored: Restored,
        tick: Duration,
    ) -> Result<(Self, Start), String> {
        let configurations = configurations(&restored);
        let (log, hard_state, start) = restore_log(&mut restored, &config)?;
        let raft_config = raft::Config { applied: start.applied.0, ..raft_config(&config, tick) };
        let logger = logger::forwarding();
        let members = configurations.raft_members(config.id, false, None);
        let mut raw = launch(&raft_config, &logger, log, hard_state, &members)?;
        let mut election_timeout = SeededTimeout::new(config.seed, raft_config.election_tick);
        election_timeout.set(&mut raw);
        let replica = Self {
            config,
            state: State::Running(raw),
            raft_config,
            logger,
            election_timeout,
            configurations,
            touched: true,
            commit_is_urgent: false,
            lacks: restored.lacks,
            applied_ahead: None,
            gate: CommitGate::default(),
            part_takers: PartTakers::default(),
            bugs: Bugs::of_this_thread(),
        };
        Ok((replica, start))
    }

    /// One call into raft-rs. `None` when the node is, or became, unavailable.
    pub(super) fn call<R>(&mut self, what: &str, call: impl FnOnce(&mut RawNode<LogView>) -> R) -> Option<R> {
        let State::Running(raw) = &mut self.state else { return None };
        // See `Leadership::broadcast_commit`.
        raw.skip_bcast_commit(!self.configurations.is_pending() && !self.commit_is_urgent);
        self.touched = true;
        let committed = raw.raft.raft_log.committed;
        // After a panic the node is dropped, whatever state it is in.
        match catch_unwind(AssertUnwindSafe(|| call(raw))) {
            Ok(value) => {
                self.gate.hold_back(raw, committed);
                self.election_timeout.set(raw);
                Some(value)
            }
            Err(panic) => {
                self.fail(&format!("broken invariant ({what}): {}", panic_text(panic.as_ref())));
                None
            }
        }
    }

    /// Makes this node permanently unavailable.
    pub(super) fn fail(&mut self, text: &str) {
        if self.is_running() {
            log::error!("node {} at {} is unavailable: {text}", self.config.id, self.config.address);
            self.state = State::Unavailable { text: text.to_owned(), reported: false };
        }
    }

    /// Returns the reason why this node became unavailable, once.
    pub(super) fn take_failure(&mut self) -> Option<String> {
        let State::Unavailable { text, reported } = &mut self.state else { return None };
        (!std::mem::replace(reported, true)).then(|| text.clone())
    }

    /// Whether raft-rs may have a Ready.
    pub(super) fn is_touched(&self) -> bool {
        self.touched
    }

    pub(super) fn set_touched(&mut self, touched: bool) {
        self.touched = touched;
    }

    /// While `urgent`, followers get each new commit index at once.
    pub(super) fn set_commit_urgent(&mut self, urgent: bool) {
        self.commit_is_urgent = urgent;
    }

    /// Tells raft-rs that the peer has answered, for its check of the quorum.
    pub(super) fn note_active(&mut self, id: NodeId) {
        self.call("active", |raw| {
            if let Some(progress) = raw.raft.mut_prs().get_mut(id.0) {
                progress.recent_active = true;
            }
        });
    }

    /// Passes a message to raft-rs.
    pub(super) fn step(&mut self, message: RaftMessage) {
        self.call("step", |raw| {
            // For example answers of nodes that are no members any more.
            if let Err(error) = raw.step(message) {
                log::debug!("message ignored: {error}");
            }
        });
    }

    /// For the request of a candidate that cannot win. raft-rs restarts the election timer with each new term, so such a
    /// candidate with a short timeout would keep this node from ever campaigning.
    pub(super) fn step_without_delaying_election(&mut self, message: RaftMessage) {
        let Some(elapsed) = self.raw().map(|raw| raw.raft.election_elapsed) else { return };
        self.step(message);
        if let Some(raw) = self.raw_mut() {
            raw.raft.election_elapsed = elapsed;
        }
    }

    /// Sends an answer that raft-rs does not know of.
    pub(super) fn answer(&mut self, message: RaftMessage) {
        self.call("answer", |raw| raw.raft.msgs.push(message));
    }

    /// Refuses the append that follows entry `rejected`.
    pub(super) fn refuse_append(&mut self, to: NodeId, rejected: u64) {
        // To the current leader, a rejection of index 0 looks like a success, so it must acknowledge nothing.
        self.refuse_with_hint(to, rejected, if rejected == 0 { Index(0) } else { self.last_index() });
    }

    /// Refuses an append because this log lacks the leader's entry `prev`. The hint is below `prev` even if the log is
    /// longer: only then does a leader resend entries that this node acknowledged before its directory was replaced.
    pub(super) fn refuse_mismatch(&mut self, to: NodeId, prev: Index) {
        self.refuse_with_hint(to, prev.0, self.last_index().min(prev.prev()));
    }

    fn refuse_with_hint(&mut self, to: NodeId, rejected: u64, hint: Index) {
        let term = self.term();
        let mut message = raft_message(MessageType::MsgAppendResponse, self.config.id, to, term);
        message.index = rejected;
        message.reject = true;
        message.reject_hint = hint.0;
        self.answer(message);
    }

    pub(super) fn part_takers(&self) -> &PartTakers {
        &self.part_takers
    }

    /// A peer has connected, and has said which transactions it takes in parts.
    pub(super) fn handle_takes_parts(&mut self, id: NodeId, takes: TakesParts) {
        self.part_takers.handle_connected(id, takes, &self.configurations.in_force().configuration);
        if takes != TakesParts::Never && self.progress(id).is_some_and(|it| it.pending_request_snapshot > 0) {
            self.require_snapshot(id, Index(0));
        }
    }

    /// The peer gets no entries until it is sent a snapshot that covers this one. Index 0 ends that.
    pub(super) fn require_snapshot(&mut self, id: NodeId, covering: Index) {
        self.call("require snapshot", |raw| {
            if let Some(progress) = raw.raft.mut_prs().get_mut(id.0) {
                progress.pending_request_snapshot = covering.0;
            }
        });
    }

    /// Runs `handle`, and attaches `features` to the append responses that it queues in raft-rs.
    pub(super) fn answering_with<R>(&mut self, features: u64, handle: impl FnOnce(&mut Self) -> R) -> R {
        let all = self.has_bug(SeededBug::EchoInOtherAnswers);
        let queued = if all { 0 } else { self.raw().map_or(0, |raw| raw.raft.msgs.len()) };
        let value = handle(self);
        if features != AppendResult::EXACT
            && let Some(raw) = self.raw_mut()
        {
            for answer in raw.raft.msgs.iter_mut().skip(queued) {
                if answer.get_msg_type() == MessageType::MsgAppendResponse {
                    answer.context = features.to_le_bytes().to_vec();
                }
            }
        }
        value
    }

    /// Accepts `from` as the leader of `term`, as an append would.
    pub(super) fn follow(&mut self, from: NodeId, term: Term) {
        self.call("follow", |raw| {
            let raft = &mut raw.raft;
            let follows = raft.term == term.0 && raft.state == StateRole::Follower;
            if !follows || raft.leader_id != from.0 {
                raft.become_follower(term.0, from.0);
            }
            raft.election_elapsed = 0;
        });
    }

    /// Gives up leadership. This node may be elected again.
    pub(super) fn step_down(&mut self) {
        self.call("step down", |raw| {
            let term = raw.raft.term;
            raw.raft.become_follower(term, 0);
        });
    }

    /// One tick. An election that is due begins only with `may_campaign`.
    pub(super) fn tick(&mut self, may_campaign: bool) {
        let timeout = self.election_timeout.ticks();
        let Some(raw) = self.raw_mut() else { return };
        let elects = raw.raft.state != StateRole::Leader && raw.raft.election_elapsed + 1 >= timeout;
        if elects && !may_campaign {
            // Still let raft-rs's leader lease expire, even with the shortest timeout, because other candidates need
            // this vote.
            raw.raft.election_elapsed = timeout;
            return;
        }
        let unasked = elects && self.configurations.may_finish_removal_of(self.config.id);
        let started = self.call("tick", |raw| {
            raw.tick();
            // raft-rs lets only voters campaign by themselves.
            if unasked {
                raw.raft.election_elapsed = 0;
                if let Err(error) = raw.campaign() {
                    log::debug!("campaign refused: {error}");
                }
            }
            raw.raft.state != StateRole::Leader && raw.raft.election_elapsed == 0
        });
        if started == Some(true) {
            self.election_timeout.draw();
            self.call("election timeout", |_| ());
        }
    }

    /// Whether raft-rs needs ticks. A leader without peers does not, nor does a node without a leader that cannot be
    /// elected.
    pub(super) fn needs_ticks(&self) -> bool {
        let Some(RawNode { raft, .. }) = self.raw() else { return false };
        match raft.state {
            StateRole::Leader => raft.prs().iter().len() > 1,
            StateRole::Follower | StateRole::Candidate | StateRole::PreCandidate => {
                // A node that cannot be elected also has to forget a silent leader, or it would refuse its vote forever.
                let in_lease = raft.leader_id != 0 && raft.election_elapsed < raft.election_timeout();
                raft.promotable() || in_lease || self.configurations.may_finish_removal_of(self.config.id)
            }
        }
    }

    /// Appends an entry to this leader's log.
    pub(super) fn append(
        &mut self,
        kind: EntryKind,
        payload: Payload,
    ) -> Result<(Index, Term), ConsensusError> {
        let len = payload.len();
        assert!(
            len > 0 && len.is_multiple_of(8),
            "proposal: expected a length that is a multiple of 8, found {len}"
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

    /// Reports the applied index to raft-rs, capped at the durable commit index, since raft-rs accepts nothing higher.
    pub(super) fn advance_applied(&mut self, applied: Index) {
        let Index(index) = applied.min(self.durable_commit_index());
        self.call("applied", |raw| {
            if index > raw.raft.raft_log.applied() {
                raw.advance_apply_to(index);
            }
        });
    }

    /// The entries up to `last` are applied, although a full disk may still remove them from this log.
    pub(super) fn handle_applied_ahead(&mut self, last: &Entry) {
        self.applied_ahead = Some((last.index, last.term));
    }

    /// All applied entries are durable, and the last ones are about to be taken back.
    pub(super) fn handle_rewinding(&mut self) {
        self.applied_ahead = None;
    }

    /// Decodes the configuration in an entry that holds one. If decoding fails, this node becomes unavailable.
    pub(super) fn decode_change(&mut self, entry: &Entry) -> Option<(Term, Placed)> {
        if entry.kind != EntryKind::Change {
            return None;
        }
        match Configuration::decode(&entry.payload.contiguous()) {
            Ok(configuration) => Some((entry.term, Placed { configuration, index: entry.index })),
            Err(error) => {
                self.fail(&format!("configuration in log entry {}: {error}", entry.index));
                None
            }
        }
    }

    /// Brings raft-rs's voters and learners in line with the configuration in force. Returns the nodes to which
    /// replication begins now. `leads` and `promoted` are as for [`ConfigurationTracker::raft_members`].
    pub(super) fn sync_members(&mut self, leads: bool, promoted: Option<NodeId>) -> Vec<NodeId> {
        let wanted = self.configurations.raft_members(self.config.id, leads, promoted);
        match self.call("configuration", |raw| change_members(raw, &wanted)) {
            Some(Ok(added)) => return added.into_iter().map(NodeId).collect(),
            Some(Err(error)) => self.fail(&format!("configuration in force cannot be taken over: {error}")),
            None => {}
        }
        Vec::new()
    }

    /// Drops all entries from `first` on, and restarts raft-rs as a follower on the rest. Returns the first index that
    /// is lost.
    pub(super) fn restart(&mut self, first: Index, restart: Restart) -> Option<Index> {
        let raw = self.raw_mut()?;
        let known = raw.raft.hard_state();
        let mut log = std::mem::take(raw.mut_store());
        let lost_from = first.min(Index(log.last()).next());
        log.truncate(lost_from);
        log.clear_staged();
        self.configurations.handle_truncated(lost_from);
        // The term does not go back, durable or not: nothing is ever appended in a term a second time.
        let commit = if restart.alone { log.last() } else { known.commit.min(log.last()) };
        let hard_state = HardState { term: known.term, vote: known.vote, commit };
        let members = self.configurations.raft_members(self.config.id, restart.leads, restart.promoted);
        self.raft_config.applied = restart.handed_out.0.min(commit);
        match launch(&self.raft_config, &self.logger, log, hard_state, &members) {
            Ok(mut raw) => {
                self.election_timeout.set(&mut raw);
                self.state = State::Running(raw);
                Some(lost_from)
            }
            Err(text) => {
                self.fail(&text);
                None
            }
        }
    }

    /// Replaces log and configurations by a snapshot. Returns whether raft-rs accepted the snapshot.
    pub(super) fn replace_log(&mut self, meta: SnapshotMeta) -> bool {
        let index = meta.index;
        // raft-rs ignores a snapshot whose configuration lacks this node, which is the case while it is being promoted.
        let members = RaftMembers::of(&meta.configuration, Some(self.config.id), None);
        // Before C raft 0.17, a snapshot carried the newest configuration, even from an entry after the snapshot. That
        // entry will be received again.
        let placed_at = meta.configuration_index.min(index);
        let placed = Placed { configuration: meta.configuration.clone(), index: placed_at };
        let members = conf_state(&members);
        let replaced = self.call("install", |raw| {
            let mut snapshot = Snapshot::default();
            let metadata = snapshot.mut_metadata();
            metadata.index = index.0;
            metadata.term = meta.term.0;
            metadata.set_conf_state(members.clone());
            raw.mut_store().set_snapshot(meta, members);
            raw.raft.restore(snapshot)
        });
        if replaced == Some(true) {
            self.configurations = ConfigurationTracker::new(placed.clone(), placed);
            self.applied_ahead = None;
        }
        replaced == Some(true)
    }

    /// Drops the log before `keep_from`, which this durable snapshot covers.
    pub(super) fn compact(&mut self, snapshot: SnapshotMeta, keep_from: Index) {
        self.configurations.handle_compacted(snapshot.configuration_index);
        self.call("compact", |raw| {
            let conf_state = conf_state(&RaftMembers::of(&snapshot.configuration, None, None));
            raw.mut_store().set_snapshot(snapshot, conf_state);
            raw.mut_store().compact(keep_from);
            raw.mut_store().end_pauses(|_, pause| pause.unreadable);
        });
    }

    /// Tells raft-rs that a message to this peer was lost, so that it probes what the peer has.
    pub(super) fn report_unreachable(&mut self, to: NodeId) {
        self.call("unreachable", |raw| raw.report_unreachable(to.0));
    }

    /// Ends the pauses between snapshots for which `ends` returns true.
    pub(super) fn end_snapshot_pauses(&mut self, ends: impl Fn(NodeId, SnapshotPause) -> bool) {
        if let Some(log) = self.log_mut() {
            log.end_pauses(ends);
        }
    }

    pub(super) fn configurations_mut(&mut self) -> &mut ConfigurationTracker {
        &mut self.configurations
    }

    /// The log, for changes that raft-rs need not notice.
    pub(super) fn log_mut(&mut self) -> Option<&mut LogView> {
        self.raw_mut().map(RawNode::mut_store)
    }

    fn raw_mut(&mut self) -> Option<&mut RawNode<LogView>> {
        match &mut self.state {
            State::Running(raw) => Some(raw),
            State::Unavailable { .. } => None,
        }
    }

    #[cfg(test)]
    pub(super) fn raw_for_test(&mut self) -> Option<&mut RawNode<LogView>> {
        self.raw_mut()
    }
}

/// What [`RaftReplica::restart`] needs to know of the rest of the node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    /// The rest of the log is committed: it is durable here, and no other node votes.
    pub(super) alone: bool,
    /// The role that was announced last is the leader's.
    pub(super) leads: bool,
    pub(super) promoted: Option<NodeId>,
    /// The last index that was handed out for application.
    pub(super) handed_out: Index,
}

/// A message for raft-rs.
pub(super) fn raft_message(kind: MessageType, from: NodeId, to: NodeId, term: Term) -> RaftMessage {
    let mut message = RaftMessage { from: from.0, to: to.0, term: term.0, ..RaftMessage::default() };
    message.set_msg_type(kind);
    message
}

fn launch(
    config: &raft::Config,
    logger: &Logger,
    mut log: LogView,
    hard_state: HardState,
    members: &RaftMembers,
) -> Result<RawNode<LogView>, String> {
    log.set_initial_state(hard_state, conf_state(members));
    // After a panic the half-made node is dropped, so no inconsistent state can be seen.
    match catch_unwind(AssertUnwindSafe(|| RawNode::new(config, log, logger))) {
        Ok(made) => made.map_err(|error| error.to_string()),
        Err(panic) => Err(panic_text(panic.as_ref()).to_owned()),
    }
}

/// Changes one member at a time: two in one call would begin a joint configuration. Returns the new members.
fn change_members(raw: &mut RawNode<LogView>, wanted: &RaftMembers) -> Result<Vec<u64>, raft::Error> {
    let known = raw.raft.prs().conf().to_conf_state();
    let all = wanted.voters.union(&wanted.learners).copied();
    let gone: Vec<u64> = (known.voters.iter().chain(&known.learners).copied())
        .filter(|id| !wanted.voters.contains(id) && !wanted.learners.contains(id))
        .collect();
    let added: Vec<u64> =
        (all.clone()).filter(|id| !known.voters.contains(id) && !known.learners.contains(id)).collect();
    // New voters first: the last voter cannot be taken away.
    let mut changes = Vec::new();
    for id in wanted.voters.iter().filter(|id| !known.voters.contains(id)) {
        changes.push((*id, ConfChangeType::AddNode));
    }
    for id in all.filter(|id| wanted.learners.contains(id) && !known.learners.contains(id)) {
        changes.push((id, ConfChangeType::AddLearnerNode));
    }
    changes.extend(gone.into_iter().map(|id| (id, ConfChangeType::RemoveNode)));
    for (node_id, kind) in changes {
        let mut change = ConfChange { node_id, ..ConfChange::default() };
        change.set_change_type(kind);
        raw.apply_conf_change(&change)?;
    }
    Ok(added)
}

pub(super) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    match (panic.downcast_ref::<String>(), panic.downcast_ref::<&'static str>()) {
        (Some(text), _) => text,
        (None, Some(text)) => text,
        (None, None) => "no text",
    }
}
