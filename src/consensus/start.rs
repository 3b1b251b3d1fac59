//! Start of raft-rs: its settings, and its state from the data directory.

use std::time::Duration;

use raft::eraftpb::{ConfState, HardState};
use raft::{NO_LIMIT, ReadOnlyOption};

use super::log_view::LogView;
use super::membership::{ConfigurationTracker, Placed, RaftMembers, is_only_voter};
use super::recovery::{self, OwnRecovery};
use super::{Config, Restored};
use crate::base::{EntryKind, Index, NodeId, Role, Term, limits};
use crate::codec::membership::Configuration;

/// The state from the data directory that the other parts of `Consensus` start with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    /// The term and vote on disk.
    pub(super) stored: (Term, NodeId),
    pub(super) term: Term,
    /// `term` is higher than the stored one.
    pub(super) raised: bool,
    /// The databases hold the entries up to here.
    pub(super) applied: Index,
    /// After a bootstrap: the entry already on disk, which stands in for the first entry that raft-rs appends.
    pub(super) bootstrap_entry: Option<(Index, Term)>,
    pub(super) recovery: OwnRecovery,
}

/// Moves the entries of `restored` into a log for raft-rs.
pub(super) fn restore_log(
    restored: &mut Restored,
    config: &Config,
) -> Result<(LogView, HardState, Start), String> {
    let stored = (restored.term, restored.voted_for);
    let bootstrap = is_bootstrap(restored, config);
    let snapshot = restored.snapshot.clone();
    let first_entry = if bootstrap { restored.entries.pop() } else { None };
    let mut log = if bootstrap {
        LogView::new(limits::LOG_CACHE_BYTES_MAX)
    } else {
        LogView::restore(restored, limits::LOG_CACHE_BYTES_MAX)?
    };
    let (hard_state, raised) =
        if bootstrap { (HardState::default(), false) } else { hard_state(&log, restored, config.id) };
    let bootstrap_entry = first_entry.map(|entry| {
        log.stage(entry.index, entry.term, entry.kind, entry.payload);
        (entry.index, entry.term)
    });
    if let Some(snapshot) = snapshot {
        let conf_state = conf_state(&RaftMembers::of(&snapshot.configuration, None, None));
        log.set_snapshot(snapshot, conf_state);
    }
    let applied = Index(hard_state.commit);
    let term = Term(hard_state.term);
    let recovery = OwnRecovery(restored.ends_with_recovery.then_some(Index(log.last())));
    Ok((log, hard_state, Start { stored, term, raised, applied, bootstrap_entry, recovery }))
}

/// The settings of raft-rs that the peer protocol requires.
pub(super) fn raft_config(config: &Config, tick: Duration) -> raft::Config {
    let ticks = |time: Duration| {
        usize::try_from(time.as_nanos().div_ceil(tick.as_nanos().max(1))).unwrap_or(usize::MAX / 4).max(1)
    };
    let heartbeat_tick = ticks(config.heartbeat);
    raft::Config {
        id: config.id.0,
        heartbeat_tick,
        election_tick: ticks(config.election_timeout).max(heartbeat_tick + 1),
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: NO_LIMIT,
        max_uncommitted_size: NO_LIMIT,
        max_committed_size_per_ready: NO_LIMIT,
        max_inflight_msgs: 256,
        read_only_option: ReadOnlyOption::Safe,
        ..raft::Config::default()
    }
}

/// The configuration in force and the last committed one: the newest counts as uncommitted unless it is entry
/// 1 or covered by the snapshot, and the one before it as committed.
pub(super) fn configurations(restored: &Restored) -> ConfigurationTracker {
    let in_force =
        Placed { configuration: restored.configuration.clone(), index: restored.configuration_index };
    if restored.configuration_committed {
        return ConfigurationTracker::new(in_force.clone(), in_force);
    }
    let covered = restored.snapshot.as_ref().map(|snapshot| Placed {
        configuration: snapshot.configuration.clone(),
        index: snapshot.configuration_index,
    });
    let earlier = restored
        .entries
        .iter()
        .filter(|entry| entry.kind == EntryKind::Change && entry.index < restored.configuration_index);
    let earlier = earlier.filter_map(|entry| {
        let configuration = Configuration::decode(&entry.payload.contiguous()).ok()?;
        Some(Placed { configuration, index: entry.index })
    });
    let mut earlier: Vec<Placed> = covered.into_iter().chain(earlier).collect();
    ConfigurationTracker::new(in_force, earlier.pop().unwrap_or_default()).after(earlier)
}

/// Whether this start wrote the log, and the log is unchanged since.
fn is_bootstrap(restored: &Restored, config: &Config) -> bool {
    let [entry] = restored.entries.as_slice() else { return false };
    restored.bootstrapped_now
        && restored.snapshot.is_none()
        && (entry.index, entry.term, entry.kind) == (Index(1), Term(1), EntryKind::Change)
        && (restored.term, restored.voted_for) == (Term(1), NodeId(0))
        && is_only_voter(&restored.configuration, config.id)
}

/// Term, vote and commit index to start from, and whether the term had to be raised.
fn hard_state(log: &LogView, restored: &Restored, id: NodeId) -> (HardState, bool) {
    let covered = restored.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.index);
    let commit = if covered > Index(0) { covered } else { Index(1).min(Index(log.last())) };
    let highest =
        restored.snapshot.as_ref().map_or(Term(0), |snapshot| snapshot.term).max(log.highest_term());
    // A spare gets no entries, so its recovery may be years old. If it raised its term, promoting it would depose the
    // leader.
    let is_spare = restored.configuration.get(id).is_none_or(|own| own.role == Role::Spare);
    let highest =
        if restored.ends_with_recovery && !is_spare { recovery::first_term(highest) } else { highest };
    let mut hard_state = HardState { commit: commit.0, ..HardState::default() };
    let raised = restored.term < highest;
    if raised {
        hard_state.term = highest.0;
    } else {
        hard_state.term = restored.term.0;
        hard_state.vote = restored.voted_for.0;
    }
    (hard_state, raised)
}

pub(super) fn conf_state(members: &RaftMembers) -> ConfState {
    ConfState {
        voters: members.voters.iter().copied().collect(),
        learners: members.learners.iter().copied().collect(),
        ..ConfState::default()
    }
}
