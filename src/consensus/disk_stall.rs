//! Stall detection: a leader whose disk hangs or is slow, or that can run no SQL. It still sends heartbeats,
//! so no other node would be elected.
//!
//! - Slow disk: a leader runs only a bounded distance ahead of its own disk, and then waits for it. If the disk stays
//!   much slower than those of a majority, leadership moves to the voter with the longest log. If the others are no
//!   faster, nothing changes.
//! - Hung disk: if the leader's log writes stop completing, it hands over or else steps down, and starts no election
//!   until the disk responds.
//! - Any other disk operation that does not return, such as a spill or the read of a page: leadership goes to another
//!   voter, and this one starts no election meanwhile.
//! - Hung voters: if the only majority that answers this leader needs one of them, it leaves as for a hung disk of its own.
//! - Blocked SQLite: where all of SQLite is behind one lock, one function that SQLite cannot interrupt blocks
//!   all statements. Then leadership goes to another voter, and this one starts no election before a
//!   statement gets the lock. Storing entries and voting need no SQL.
//!
//! A leader leaves because of a disk only if the other voters may do better: see `other_disks`. A follower whose answers
//! wait for its disk sends receipts meanwhile, so that its leader does not take it for dead. They also report each disk
//! operation that ends, since a new segment or a snapshot takes several syncs.
//!
//! Health reports show these stalls for any node. How a leader judges its members is in `leader::standing`.

use std::time::Duration;

use super::leader::Standing;
use super::other_disks::OtherDisks;
use super::replica::RaftReplica;
use super::seeded_bugs::SeededBug;
use super::timer::tick_length;
use crate::base::health::ProblemKind;
use crate::base::{Index, NodeId};

/// Election timeouts without any progress of the disk after which a leader gives up.
const TIMEOUTS: usize = 3;

const HUNG: &str = "a disk operation hangs";

/// The minimum time that one disk operation may take before the leader hands over, however short the timeouts are.
/// Deletions and snapshots take seconds on a busy disk.
const OPERATION_TIME_MIN: Duration = Duration::from_secs(5);

/// Election timeouts for which others have to wait for the leader's disk before it hands over.
const LATE_TIMEOUTS: usize = 2;

/// The leader's disk counts as much slower if this many times more entries wait only for it than wait for a majority of
/// the others.
const MUCH_SLOWER: u64 = 4;

/// The limit of the backoff between handovers, as a multiple of the first delay. Without a backoff, leadership would
/// rotate forever if it is the leader's own load that makes a disk slow.
const BACKOFF_MAX: usize = 64;

/// Ticks for which one disk operation may run: 9 s by default.
pub(super) fn stall_ticks(replica: &RaftReplica) -> usize {
    let least = OPERATION_TIME_MIN.as_nanos() / tick_length(replica.config().heartbeat).as_nanos();
    usize::try_from(least).unwrap_or(0).max(TIMEOUTS * replica.raft_config().election_tick)
}

/// Ticks after which a stall justifies a step that may be needless: 13.5 s by default. That is longer than the slowest
/// syncs with which elections succeed.
pub(super) fn long_stall_ticks(replica: &RaftReplica) -> usize {
    stall_ticks(replica) + replica.raft_config().election_tick * 3 / 2
}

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
        let here = committed.saturating_sub(persisted);
        let there = last.saturating_sub(committed);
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
        self.committed = committed;
        self.persisted = persisted;
        pace
    }
}

/// Measures time without progress in processed ticks, not on the clock. So a pause of the whole process, after which
/// completions may be waiting to be read, barely counts.
#[derive(Debug, Default)]
pub(super) struct Stall {
    mark: Option<u64>,
    ticks: usize,
}

impl Stall {
    /// Counts one tick. `mark` changes whenever there is progress, and is `None` while there is nothing to do.
    pub(super) fn tick(&mut self, mark: Option<u64>) {
        if mark.is_none() || mark != self.mark {
            *self = Self { mark, ticks: 0 };
        }
        self.ticks += usize::from(mark.is_some());
    }

    pub(super) fn ticks(&self) -> usize {
        self.ticks
    }

    fn ticks_beyond(&self, ticks_max: usize) -> Option<usize> {
        self.ticks.checked_sub(ticks_max).filter(|ticks| *ticks > 0)
    }

    /// Whether the work with this mark has made no progress for more than `ticks_max` ticks.
    pub(super) fn exceeds(&self, mark: Option<u64>, ticks_max: usize) -> bool {
        self.mark == mark && self.ticks > ticks_max
    }
}

/// What a stalled leader has to do.
#[derive(Debug)]
pub(super) enum Remedy {
    /// Give up leadership without a successor, for this reason.
    GiveUp(String),
    /// Transfer leadership for this reason, and step down if that is refused.
    HandOver(&'static str),
    /// Append a barrier, which shows whether the other voters' disks work.
    TestOthers,
}

/// What a follower tells its leader about work that is not stored yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receipt {
    /// A disk operation has ended since the last receipt.
    Progress,
    Waiting,
}

/// What a node has yet to store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unstored {
    /// The first log write that is not done.
    pub(super) oldest_ticket: Option<u64>,
    /// A leader has announced entries that this node lacks. A snapshot brings them without any log write.
    pub(super) awaits_entries: bool,
    /// A leader's snapshot is being received or installed.
    pub(super) takes_snapshot: bool,
    /// The last log write has found the disk full.
    pub(super) has_failed: bool,
}

/// Stalls that make this node useless as a leader. Outlives leaderships.
#[derive(Debug)]
pub(super) struct StallDetector {
    /// The oldest outstanding log write.
    disk: Stall,
    /// The work that keeps this follower behind, counted only while its leader commits without it.
    left_behind: Stall,
    /// The end of the log at the last tick without a log write.
    stored: Index,
    /// This leader's oldest uncommitted entry.
    commit: Stall,
    /// Statements that wait for SQLite.
    sql: Stall,
    sql_mark: Option<u64>,
    /// The oldest operation on the disk, by any thread.
    operation: Stall,
    operation_mark: Option<u64>,
    /// Ticks for which one disk operation may run.
    operation_ticks_max: usize,
    election_ticks: usize,
    /// Ticks for which others wait for this disk before leadership is handed over.
    late_ticks_max: usize,
    others: OtherDisks,
    /// A receipt was sent since the last tick.
    has_sent_receipt: bool,
    /// A disk operation has ended during this log write or snapshot, and no receipt has reported that.
    has_progressed: bool,
}

impl StallDetector {
    pub(super) fn new(replica: &RaftReplica) -> Self {
        let election_ticks = replica.raft_config().election_tick;
        Self {
            disk: Stall::default(),
            left_behind: Stall::default(),
            stored: Index(0),
            commit: Stall::default(),
            sql: Stall::default(),
            sql_mark: None,
            operation: Stall::default(),
            operation_mark: None,
            operation_ticks_max: stall_ticks(replica),
            election_ticks,
            late_ticks_max: LATE_TIMEOUTS * election_ticks,
            others: OtherDisks::default(),
            has_sent_receipt: false,
            has_progressed: false,
        }
    }

    pub(super) fn handle_sql_waits(&mut self, mark: Option<u64>) {
        self.sql_mark = mark;
    }

    pub(super) fn handle_disk_waits(&mut self, mark: Option<u64>) {
        self.operation_mark = mark;
    }

    /// Whether a stall has made this node unfit to lead.
    pub(super) fn is_blocked(&self) -> bool {
        self.sql_overdue().is_some() || self.operation_overdue().is_some()
    }

    /// Whether this node's disk has kept work waiting for an election timeout.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.disk.ticks.max(self.operation.ticks) >= self.election_ticks
    }

    /// Whether storing has hung for long while the cluster went on. A stall that a majority shares does not count.
    pub(super) fn hangs_alone(&self, replica: &RaftReplica, unstored: Unstored) -> bool {
        let limit = long_stall_ticks(replica);
        self.left_behind.exceeds(self.awaited_work(unstored), limit) && self.hung_ticks() > limit
    }

    /// The log write, or else the disk operation, for which this node waits.
    fn awaited_work(&self, unstored: Unstored) -> Option<u64> {
        unstored.oldest_ticket.or(self.operation_mark.filter(|_| unstored.awaits_entries))
    }

    /// Ticks without any progress of the disk. One log write takes several syncs when it begins a segment.
    fn hung_ticks(&self) -> usize {
        if self.operation.ticks > 0 { self.operation.ticks } else { self.disk.ticks }
    }

    pub(super) fn others(&self) -> &OtherDisks {
        &self.others
    }

    fn sql_overdue(&self) -> Option<usize> {
        self.sql_mark.and(self.sql.ticks_beyond(self.election_ticks))
    }

    fn operation_overdue(&self) -> Option<usize> {
        self.operation_mark.and(self.operation.ticks_beyond(self.operation_ticks_max))
    }

    /// An append has arrived. Returns the receipt to send: for progress, if the leader `reads_progress`, or because answers
    /// have waited for the disk for a third of the time after which the leader would step down.
    ///
    /// A snapshot delays no answer, so there only a hang counts as waiting. Slow syncs must not: a leader that steps down
    /// for them ends the transfer, and its successor begins it anew.
    pub(super) fn take_receipt(
        &mut self,
        replica: &RaftReplica,
        unstored: Unstored,
        reads_progress: bool,
    ) -> Option<Receipt> {
        let is_waiting = match unstored.oldest_ticket {
            Some(ticket) => self.disk.exceeds(Some(ticket), self.election_ticks / 3),
            None => self.operation.exceeds(self.awaited_work(unstored), long_stall_ticks(replica)),
        };
        let receipt = if std::mem::take(&mut self.has_progressed) && reads_progress {
            Receipt::Progress
        } else if is_waiting && !self.has_sent_receipt {
            Receipt::Waiting
        } else {
            return None;
        };
        self.has_sent_receipt = true;
        Some(receipt)
    }

    /// The stalls of this node, whatever its role.
    pub(super) fn problems(&self, replica: &RaftReplica, oldest_ticket: Option<u64>) -> Vec<ProblemKind> {
        let hangs = self.disk.exceeds(oldest_ticket, self.operation_ticks_max)
            || self.operation.exceeds(self.operation_mark, self.operation_ticks_max);
        let is_blocked = self.sql.exceeds(self.sql_mark, self.election_ticks)
            && replica.votes()
            && !replica.is_only_voter();
        let mut found = Vec::new();
        if hangs {
            found.push(ProblemKind::DiskStalled);
        }
        if is_blocked {
            found.push(ProblemKind::SqlBlocked);
        }
        found
    }

    /// Counts one tick.
    pub(super) fn tick(&mut self, replica: &RaftReplica, unstored: Unstored, is_committing: bool) {
        self.has_sent_receipt = false;
        self.disk.tick(unstored.oldest_ticket);
        // The operations of a full disk end too, but store nothing.
        let is_storing = (self.disk.ticks > 1 || unstored.takes_snapshot)
            && !unstored.has_failed
            && !replica.has_bug(SeededBug::UnreportedSyncs);
        let has_ended = self.operation.mark.is_some_and(|mark| Some(mark) != self.operation_mark);
        self.has_progressed = is_storing && (self.has_progressed || has_ended);
        self.sql.tick(self.sql_mark);
        self.operation.tick(self.operation_mark);
        // Quick log writes begin and end between two ticks.
        let last = replica.last_index();
        if unstored.oldest_ticket.is_none() && std::mem::replace(&mut self.stored, last) != last {
            self.left_behind = Stall::default();
        }
        if is_committing && !replica.leads() {
            self.left_behind.tick(self.awaited_work(unstored));
        }
        let committed = replica.commit_index();
        self.commit.tick((replica.leads() && committed < replica.last_index()).then_some(committed.0));
    }

    /// Decides after each tick whether this node should go on leading. `majority_hung_ticks`: for how long it has had no
    /// majority without a hung voter.
    pub(super) fn check_stalls(
        &mut self,
        replica: &RaftReplica,
        transferring: bool,
        majority_hung_ticks: usize,
        standing: impl Fn(NodeId) -> Standing,
    ) -> Option<Remedy> {
        // The only voter has no successor, so it keeps waiting.
        let has_successors =
            replica.raw()?.raft.prs().conf().voters().ids().iter().any(|id| id != replica.id().0);
        if !has_successors || !replica.leads() {
            self.others = OtherDisks::default();
            return None;
        }

        let blocked_ticks = self.commit.ticks.min(majority_hung_ticks);
        let stalled_ticks = self.disk.ticks.max(self.operation.ticks).max(blocked_ticks);
        if self.others.tick(replica, stalled_ticks, self.hung_ticks().max(blocked_ticks), standing) {
            return Some(Remedy::TestOthers);
        }
        let outdone_for = if replica.has_bug(SeededBug::LeavesWithoutSuccessor) {
            Some(usize::MAX)
        } else {
            self.others.better_for(replica)
        };
        if let Some((overdue, outdone)) =
            self.disk.ticks_beyond(TIMEOUTS * self.election_ticks).zip(outdone_for)
        {
            // A handover saves an election timeout, and the waiting writes if the others commit them.
            if overdue.min(outdone) < self.election_ticks / 3 {
                return (!transferring).then_some(Remedy::HandOver(HUNG));
            }
            let why = format!("the disk has not finished a write for {TIMEOUTS} election timeouts");
            return Some(Remedy::GiveUp(why));
        }
        if transferring {
            return None;
        }

        let (why, ticks) = match (self.operation_overdue(), outdone_for) {
            (Some(overdue), Some(outdone)) => (HUNG, overdue.min(outdone)),
            (None, Some(outdone)) if blocked_ticks > 0 => {
                ("too few of the voters that answer store entries", outdone)
            }
            _ => ("one statement blocks all others", self.sql_overdue()?),
        };
        // Step down if a handover has not succeeded within an election timeout.
        Some(if ticks > self.election_ticks { Remedy::GiveUp(why.to_owned()) } else { Remedy::HandOver(why) })
    }

    /// Returns whether to hand leadership over, since a majority has waited long enough for this disk. Runs after some
    /// ticks.
    pub(super) fn check_lag(&mut self, replica: &RaftReplica, lag: &mut Lag, transferring: bool) -> bool {
        let Some(log) = replica.raw().map(|raw| &raw.raft.raft_log) else { return false };
        let least = LATE_TIMEOUTS * self.election_ticks;
        if lag.tick(log.last_index(), log.committed, log.persisted) == Pace::InTime {
            self.late_ticks_max = (self.late_ticks_max - 1).max(least);
        }
        if lag.ticks < self.late_ticks_max || transferring || !self.others.are_working(replica) {
            return false;
        }
        *lag = Lag::default();
        self.late_ticks_max = (self.late_ticks_max * 2).min(least * BACKOFF_MAX);
        true
    }
}
