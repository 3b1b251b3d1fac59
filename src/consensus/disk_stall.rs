//! Stall detection: a leader whose disk hangs or is slow, or that can run no SQL. It still sends heartbeats,
//! so no other node would be elected.
//!
//! - Slow disk: what a majority of the others has stored waits for the leader's own disk, too. If that stays
//!   much slower than theirs, leadership goes to the voter with the longest log. Where the others are no
//!   faster there is no such majority, and nothing changes.
//! - Hanging disk: where nothing that the leader accepts becomes durable on any node, it gives up leadership
//!   without a successor. Until its disk answers it starts no election either.
//! - Any other disk operation that does not return, such as a spill or the read of a page: leadership goes to another
//!   voter, and this one starts no election meanwhile.
//! - Blocked SQLite: where all of SQLite is behind one lock, one function that SQLite cannot interrupt blocks
//!   all statements. Then leadership goes to another voter, and this one starts no election before a
//!   statement gets the lock. Storing entries and voting need no SQL.

use std::time::Duration;

use raft::StateRole;

use super::adapter::Consensus;
use crate::base::NodeId;

/// Election timeouts without any progress of the disk after which a leader gives up.
const TIMEOUTS: usize = 3;

/// The least time for one disk operation after which a leader hands over, however short its timeouts are. Deletions
/// and snapshots take seconds on a busy disk.
const OPERATION_TIME_MIN: Duration = Duration::from_secs(5);

/// Election timeouts for which others have to wait for the leader's disk before it hands over.
const LATE_TIMEOUTS: usize = 2;

/// The factor that makes a disk much slower: so many times more entries wait for the leader's disk alone than
/// for a majority of the others.
const MUCH_SLOWER: u64 = 4;

/// Limit of the growing wait before repeated handovers, in multiples of the first. Where the load that makes
/// a disk slow follows the leader, leadership would go round for ever.
const PATIENCE_MAX: usize = 64;

/// How far the disk of this leader is behind the others'.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The committed and the durable index at the last tick.
    committed: u64,
    persisted: u64,
    /// Ticks in which others waited for this disk, less those in which they did not.
    ticks: usize,
}

/// The result of one tick for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Late,
    InTime,
    /// There was nothing to write.
    Unknown,
}

impl Lag {
    fn tick(&mut self, last: u64, committed: u64, persisted: u64) -> Pace {
        let (here, there) = (committed.saturating_sub(persisted), last.saturating_sub(committed));
        let pace = if persisted < self.committed && here >= MUCH_SLOWER * there {
            Pace::Late
        } else if persisted >= committed && persisted == self.persisted {
            Pace::Unknown
        } else {
            Pace::InTime
        };
        match pace {
            Pace::Late => self.ticks += 1,
            Pace::InTime => self.ticks = self.ticks.saturating_sub(1),
            Pace::Unknown => {}
        }
        (self.committed, self.persisted) = (committed, persisted);
        pace
    }
}

/// The time without progress, in ticks that were worked off. So a pause of the whole process, after which
/// events may wait to be read, counts little.
#[derive(Debug, Default)]
struct Stall {
    mark: Option<u64>,
    ticks: usize,
}

impl Stall {
    /// One tick passed. The mark changes with each progress; it is `None` while there is nothing to do.
    fn tick(&mut self, mark: Option<u64>) {
        if mark.is_none() || mark != self.mark {
            *self = Self { mark, ticks: 0 };
        }
        self.ticks += usize::from(mark.is_some());
    }
}

/// Stalls that make this node useless as a leader. Outlives leaderships.
#[derive(Debug)]
pub(super) struct StallDetector {
    /// The oldest work for the disk.
    disk: Stall,
    /// Statements that wait for SQLite.
    sql: Stall,
    sql_mark: Option<u64>,
    /// The oldest operation on the disk, by any thread.
    operation: Stall,
    operation_mark: Option<u64>,
    /// Ticks for which others wait for this disk before leadership is handed over.
    patience: usize,
    patience_min: usize,
}

impl StallDetector {
    pub(super) fn new(election_ticks: usize) -> Self {
        let patience = LATE_TIMEOUTS * election_ticks;
        let (disk, sql, operation) = Default::default();
        Self { disk, sql, sql_mark: None, operation, operation_mark: None, patience, patience_min: patience }
    }
}

impl Consensus {
    /// Progress of SQLite while statements wait for it: the mark changes whenever one enters.
    pub fn handle_sql_waits(&mut self, mark: Option<u64>) {
        self.watch.sql_mark = mark;
    }

    /// The number of the disk operation that has run longest, if any runs.
    pub fn handle_disk_waits(&mut self, mark: Option<u64>) {
        self.watch.operation_mark = mark;
    }

    /// What has kept clients waiting for so long that this node could not lead, and the ticks since it is so.
    pub(super) fn blockage(&self) -> Option<(&'static str, usize)> {
        let (watch, election) = (&self.watch, self.raft_config.election_tick);
        let least = OPERATION_TIME_MIN.as_nanos().checked_div(self.tick.as_nanos()).unwrap_or(0);
        let for_disk = usize::try_from(least).unwrap_or(usize::MAX).max(TIMEOUTS * election);
        let beyond = |stall: &Stall, mark: Option<u64>, patience: usize| {
            stall.ticks.checked_sub(patience).filter(|ticks| *ticks > 0 && mark.is_some())
        };
        let sql = beyond(&watch.sql, watch.sql_mark, election);
        let disk = beyond(&watch.operation, watch.operation_mark, for_disk);
        disk.map(|ticks| ("a disk operation hangs", ticks))
            .or(sql.map(|ticks| ("one statement blocks all others", ticks)))
    }

    /// Checks for stalls once per tick.
    pub(super) fn check_stalls(&mut self) {
        self.watch.disk.tick(self.persistence.oldest_ticket());
        self.watch.sql.tick(self.watch.sql_mark);
        self.watch.operation.tick(self.watch.operation_mark);
        let Some(raw) = &self.raw else { return };
        // The only voter goes on waiting: it has no successor.
        let has_heirs = raw.raft.prs().conf().voters().ids().iter().any(|id| id != self.config.id.0);
        if !has_heirs || raw.raft.state != StateRole::Leader {
            return;
        }
        let election = self.raft_config.election_tick;
        if self.watch.disk.ticks > TIMEOUTS * election {
            self.give_up(&format!("the disk has not finished a write for {TIMEOUTS} election timeouts"));
        } else if let Some((text, ticks)) = self.blockage().filter(|_| self.transfer.is_none()) {
            // The successor does not answer.
            if ticks > election {
                self.give_up(text);
                return;
            }
            match self.transfer(NodeId(0)) {
                Ok(target) => log::error!("{text}: this node hands leadership over to {target}"),
                Err(_) => self.give_up(text),
            }
        }
    }

    fn give_up(&mut self, why: &str) {
        log::error!("{why}: this node gives up leadership");
        self.step_down();
    }

    /// Hands leadership over where a majority has waited long enough for this disk. Runs after some ticks.
    pub(super) fn check_lag(&mut self) {
        let (Some(raw), Some(leadership)) = (&self.raw, &mut self.leadership) else { return };
        let log = &raw.raft.raft_log;
        let pace = leadership.lag.tick(log.last_index(), log.committed, log.persisted);
        let StallDetector { patience, patience_min, .. } = &mut self.watch;
        if pace == Pace::InTime {
            *patience = (*patience - 1).max(*patience_min);
        }
        if leadership.lag.ticks < *patience || self.transfer.is_some() {
            return;
        }
        leadership.lag = Lag::default();
        *patience = (*patience * 2).min(*patience_min * PATIENCE_MAX);
        match self.transfer(NodeId(0)) {
            Ok(target) => log::warn!(
                "the disk is much slower than those of a majority: this node hands leadership over to {target}"
            ),
            Err(refusal) => log::info!("the disk is slow, and leadership stays: {}", refusal.text()),
        }
    }
}
