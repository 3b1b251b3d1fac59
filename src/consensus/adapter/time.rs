//! Events of the clock: ticks, timeouts and stalls.

use super::Consensus;
use crate::base::health::ProblemKind;
use crate::base::{EntryKind, NodeId, Time};
use crate::consensus::SeededBug;
use crate::consensus::disk_stall::{Remedy, Unstored};
use crate::consensus::leader::Standing;
use crate::consensus::log_view::barrier;

impl Consensus {
    /// Updates the clock. Call it before a request with a deadline, since the clock of a node that needs no ticks may
    /// be stale.
    pub fn note_time(&mut self, now: Time) {
        self.clock.advance(now);
    }

    /// Time has passed. Early or repeated calls are harmless.
    pub fn handle_time(&mut self, now: Time) {
        let latest = self.clock.advance(now);
        self.advance_read_leases();
        if self.elections.poll_timeout().is_some_and(|at| at <= latest) {
            let leader = self.leader();
            let settled = self.is_settled();
            let effects =
                self.elections.handle_timeout(&mut self.replica, &self.addresses, leader, settled, latest);
            self.emit(effects);
        }

        if !self.needs_ticks() {
            return self.clock.skip_ticks(now);
        }
        let mut ticks = 0;
        while self.clock.next_tick() <= now {
            // After this thread was paused, messages may be waiting. Skip ticks rather than start an election before
            // reading them.
            if ticks == self.replica.raft_config().heartbeat_tick {
                self.clock.skip_ticks(now);
                break;
            }
            ticks += 1;
            self.clock.take_tick();
            if self.has_bug(SeededBug::PromiseByTicks) && self.clock.next_tick() <= now {
                self.elections.promise_mut().shorten(self.clock.tick());
            }
            let settled = self.is_settled();
            self.elections.tick(&mut self.replica, settled, self.persistence.stores_metadata(), latest);
            self.observe_replica();
            self.check_stalls();
        }

        if ticks > 0 {
            self.after_ticks(latest);
        }
        if let Some(leadership) = self.leader.current_mut() {
            self.effects.extend(leadership.rounds_mut().widen(&self.replica, latest));
        }
    }

    /// When [`Consensus::handle_time`] is to be called next, if at all.
    pub fn poll_timeout(&self) -> Option<Time> {
        let tick = self.needs_ticks().then_some(self.clock.next_tick());
        let round = self.leader.current().and_then(|leadership| leadership.rounds().poll_timeout());
        let grants = self.leader.current().and_then(|leadership| leadership.grants().poll_timeout());
        let request = self.follower.holder().poll_timeout();
        Time::earliest([tick, tick.and(round), self.elections.poll_timeout(), grants, request])
    }

    /// Reports SQLite's progress while statements wait for its lock. `mark` changes whenever a statement acquires it.
    pub fn handle_sql_waits(&mut self, mark: Option<u64>) {
        self.stalls.handle_sql_waits(mark);
    }

    /// Reports the sequence number of the oldest running disk operation, if there is one.
    pub fn handle_disk_waits(&mut self, mark: Option<u64>) {
        self.stalls.handle_disk_waits(mark);
    }

    /// What keeps this node from storing entries, or from leading.
    pub fn stalls(&self) -> Vec<ProblemKind> {
        let mut found = self.stalls.problems(&self.replica, self.persistence.oldest_ticket());
        if self.role.is_disk_full() {
            found.push(ProblemKind::DiskFull);
        }
        found
    }

    /// Whether this node's disk hangs while the cluster goes on, so that another member should get its role.
    pub fn hangs_alone(&self) -> bool {
        self.stalls.hangs_alone(&self.replica, self.unstored())
    }

    pub(super) fn unstored(&self) -> Unstored {
        Unstored {
            oldest_ticket: self.persistence.oldest_ticket(),
            awaits_entries: self.awaits_entries(),
            takes_snapshot: self.follower.has_intake(),
            has_failed: self.persistence.has_failed(),
        }
    }

    /// Notes whether entries wait for a commit. Call it after the events of each moment.
    pub fn watch_commits(&mut self, now: Time) {
        self.commits.observe(&self.replica, now);
    }

    /// Whether the cluster has a leader, but has long committed none of its waiting entries.
    pub fn commits_nothing(&self, now: Time) -> bool {
        self.commits.is_outage(&self.replica, now)
    }

    /// Whether a member has taken too long to store one of this leader's entries.
    pub fn lags(&self, id: NodeId) -> bool {
        self.leader.current().is_some_and(|it| it.lags(&self.replica, id))
    }

    /// When this follower last heard a leader, if its log is applied and ends at that leader's commit index.
    pub fn level_at(&self) -> Option<Time> {
        let applied = self.applied_index();
        if applied == self.last_index() { self.follower.level_at(applied) } else { None }
    }

    /// Whether this follower is catching up: a leader has announced entries that have not arrived yet.
    pub fn awaits_entries(&self) -> bool {
        !self.replica.leads() && self.follower.announced() > self.last_index()
    }

    fn needs_ticks(&self) -> bool {
        let waits = !self.changes.is_idle() || self.role.is_disk_full() || self.application.waits();
        self.replica.is_running() && (waits || self.replica.needs_ticks())
    }

    /// The checks that run once after one tick or several.
    fn after_ticks(&mut self, now: Time) {
        self.changes.tick(&self.replica, now);
        self.check_promotion();
        self.check_lag();
        self.advance_transfer();
        self.check_transfer();
        if self.role.is_retry_due(now) {
            self.handle_space_available();
        }
        let next = self.application.handle_time(&mut self.replica, now);
        self.emit(next);
        self.repeat_round(now);
        if let Some(leadership) = self.leader.current_mut() {
            leadership.broadcast_commit(&mut self.replica);
            leadership.check_snapshots_sent(&mut self.replica, now);
            if leadership.has_majority(&self.replica, now) {
                self.follower.divergence_mut().handle_own_majority(&self.replica, now);
            }
        }
    }

    fn check_stalls(&mut self) {
        let now = self.clock.now();
        self.watch_commits(now);
        let is_committing = self.commits.is_committing(&self.replica, now);
        self.stalls.tick(&self.replica, self.unstored(), is_committing);
        if let Some(leadership) = self.leader.current_mut() {
            leadership.tick(&self.replica, self.stalls.is_disk_stalled(), now);
        }
        let leadership = self.leader.current();
        let standing = |id| leadership.map_or(Standing::Silent, |it| it.standing(&self.replica, id, now));
        let hung_ticks = leadership.map_or(0, |it| it.majority_hung_ticks(&self.replica, now));
        match self.stalls.check_stalls(&self.replica, self.changes.is_transferring(), hung_ticks, standing) {
            Some(Remedy::TestOthers) => {
                if let Err(refused) = self.propose(EntryKind::Barrier, barrier()) {
                    log::debug!("no barrier tests the other voters' disks: {refused:?}");
                }
            }
            Some(Remedy::GiveUp(why)) => self.give_up(&why),
            Some(Remedy::HandOver(text)) => match self.transfer(NodeId(0)) {
                Ok(target) => log::error!("{text}: this node hands leadership over to {target}"),
                Err(_) => self.give_up(text),
            },
            None => {}
        }
    }

    fn give_up(&mut self, why: &str) {
        log::error!("{why}: this node gives up leadership");
        self.step_down();
    }

    fn check_lag(&mut self) {
        let Some(leadership) = self.leader.current_mut() else { return };
        if !self.stalls.check_lag(&self.replica, leadership.lag_mut(), self.changes.is_transferring()) {
            return;
        }
        match self.transfer(NodeId(0)) {
            Ok(target) => log::warn!(
                "the disk is much slower than those of a majority: this node hands leadership over to {target}"
            ),
            Err(refusal) => log::info!("the disk is slow, and leadership stays: {}", refusal.text()),
        }
    }

    /// Repeats the probes of a read-index round, and after some heartbeats appends an entry instead.
    fn repeat_round(&mut self, now: Time) {
        let Some(leadership) = self.leader.current_mut() else { return };
        let Some((probes, wants_barrier)) = leadership.rounds_mut().repeat(&self.replica, now) else {
            return;
        };
        self.effects.extend(probes);
        if wants_barrier
            && let Ok(entry) = self.propose(EntryKind::Barrier, barrier())
            && let Some(leadership) = self.leader.current_mut()
        {
            leadership.rounds_mut().handle_barrier(entry);
        }
    }
}
