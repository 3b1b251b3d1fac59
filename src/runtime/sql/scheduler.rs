//! Decides which statements run, and when an SQL thread starts or ends: a multi-level feedback queue. It has no threads or clock.
//!
//! What a statement uses in this run decides how long it waits. Every statement soon gets a short slice of processor time. One that
//! uses its slice up queues in the [lane](super::lane) of a later level, and earlier runs only choose that level. Each level has
//! a *place* for each processor. A read that can be repeated is *stopped* when it must queue, and begins again at its turn. Other
//! statements are *paused*, and keep their threads, as do a few reads that would lose much work. One that blocks gives its place up.
//!
//! Invariants: no thread starts beyond the limit. Reads never have all threads, unless there is only one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use self::long_costs::LongCosts;
use self::queues::Queues;
use super::lane::{Estimate, FIRST_SLICE, Lane, Level, Side};
use crate::base::Time;
use crate::engine::ConnectionId;

mod long_costs;
mod queues;

/// The interval of [`Scheduler::handle_check`] while work waits.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A read that is likely to be long does without its first slice if its turn comes within this time. The rest of half a second is
/// left for the first slices of those whose turn has not come.
const PATIENCE: Duration = Duration::from_millis(250);

/// Less processor time between two checks counts as none. A function of the host may wake briefly for each row.
const WORK_MIN: Duration = Duration::from_micros(250);

/// Where the system does not tell whether a thread sleeps, this many checks without work are taken for that. They also end the
/// patience with one read of the disk.
const SILENT_CHECKS_MAX: u32 = 32;

/// The statements of a level that wait for the disk without a place. More would only queue at the disk.
const DISK_WAITS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The threads that stay while they are idle.
    pub kept: usize,
    /// The places of the first level, on each side. With two for each processor, it gets most of their time beside later levels.
    pub first_places: usize,
    /// The places of each later level.
    pub long_places: usize,
}

/// An SQL thread, or a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ThreadId(pub u64);

#[derive(Debug, PartialEq, Eq)]
pub enum Effect<W> {
    /// Pass the work to this idle thread. It may use this much processor time before [`Scheduler::handle_overrun`].
    Run(ThreadId, W, Duration),
    /// Wake this paused thread: it has a [`Scheduler::slice`] again.
    Resume(ThreadId),
    /// Start a thread, and then call [`Scheduler::handle_start`].
    StartThread,
}

/// What a statement does when it has used its slice up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overrun {
    /// It waits until it has a [`Scheduler::slice`] again, which may be at once.
    Pause,
    /// It ends without a result, and its thread calls [`Scheduler::handle_stopped`].
    Stop,
}

enum Waiting<W> {
    Work { work: W, estimate: Estimate },
    Paused(ThreadId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// It takes a place.
    Working,
    WaitsForDisk,
    /// It sleeps in a function of the host, or its disk hangs.
    Blocked,
    /// It has used twice its slice, and has yet to pause or stop. One call of a function can take long.
    Overdue,
    Paused,
}

/// A statement that has a thread.
#[derive(Clone, Copy, Debug)]
struct Running {
    conn: ConnectionId,
    lane: Lane,
    estimate: Estimate,
    activity: Activity,
    /// Its processor time at the last check.
    used: Duration,
    silent_checks: u32,
    /// Its thread is not one of the SQL threads.
    is_guest: bool,
}

impl Running {
    fn new(conn: ConnectionId, lane: Lane, estimate: Estimate, is_guest: bool) -> Self {
        let activity = Activity::Working;
        Self { conn, lane, estimate, activity, used: Duration::ZERO, silent_checks: 0, is_guest }
    }

    fn set_activity(&mut self, activity: Activity) {
        self.activity = activity;
        self.silent_checks = 0;
    }
}

pub struct Scheduler<W> {
    config: Config,
    queues: Queues<Waiting<W>>,
    running: BTreeMap<ThreadId, Running>,
    long_costs: LongCosts,
    /// The clients that wait at a later level without having had a first slice, and when they get one.
    untried: BTreeMap<ConnectionId, Time>,
    /// The last one is used first, so that the others can end.
    idle: Vec<ThreadId>,
    limit: usize,
    is_starting: bool,
}

impl<W> Scheduler<W> {
    /// A scheduler without threads, which may have up to `limit`.
    pub fn new(config: Config, limit: usize) -> Self {
        Self {
            config,
            queues: Queues::new(),
            running: BTreeMap::new(),
            long_costs: LongCosts::default(),
            untried: BTreeMap::new(),
            idle: Vec::new(),
            limit,
            is_starting: false,
        }
    }

    pub fn threads(&self) -> usize {
        self.busy(|_| true) + self.idle.len()
    }

    pub fn has_waiting(&self) -> bool {
        self.queues.lanes().next().is_some()
    }

    /// Whether work would start under a higher limit.
    pub fn is_limited(&self) -> bool {
        let has_work = |lane| self.queues.items(lane).any(|(_, it)| matches!(it, Waiting::Work { .. }));
        self.queues.lanes().any(|lane| self.has_place(lane) && !self.has_room(lane) && has_work(lane))
    }

    /// The processor time that the thread's statement may use in all. `None` while it is paused.
    pub fn slice(&self, thread: ThreadId) -> Option<Duration> {
        let running = self.running.get(&thread)?;
        (running.activity != Activity::Paused).then(|| running.lane.level.slice())
    }

    pub fn handle_work(&mut self, conn: ConnectionId, estimate: Estimate, work: W, now: Time) {
        let shortcut = self.lane_without_first_slice(estimate);
        if shortcut.is_some() {
            self.untried.insert(conn, now.after(PATIENCE));
        }
        self.queues.push(shortcut.unwrap_or(Lane::first(estimate)), conn, Waiting::Work { work, estimate });
    }

    /// The lane of a read that would probably be stopped after its first slice, if its turn there is likely to come soon.
    fn lane_without_first_slice(&self, estimate: Estimate) -> Option<Lane> {
        let likely = self.long_costs.of(estimate).min(estimate.cost.unwrap_or(Duration::MAX));
        if estimate.side == Side::Writes || likely <= FIRST_SLICE || estimate.used > FIRST_SLICE {
            return None;
        }
        let lane = Lane::after(Side::Reads, likely);
        let starts =
            usize::try_from(PATIENCE.as_micros() / likely.as_micros()).ok()? * self.config.long_places;
        self.queues.items(lane).nth(starts.checked_sub(1)?).is_none().then_some(lane)
    }

    /// A statement runs on a thread of the event loop, and is about to overrun its first slice.
    pub fn handle_guest(&mut self, thread: ThreadId, conn: ConnectionId, estimate: Estimate) {
        self.running.insert(thread, Running::new(conn, Lane::first(estimate), estimate, true));
    }

    /// If the client's statement waits, it will end as soon as it runs.
    pub fn handle_interrupt(&mut self, conn: ConnectionId) {
        self.queues.move_to(Lane::SHORT_WRITES, conn);
    }

    /// A thread has started, or could not.
    pub fn handle_start(&mut self, thread: Option<ThreadId>) {
        self.is_starting = false;
        match thread {
            Some(thread) => self.idle.push(thread),
            None => self.limit = self.threads(),
        }
    }

    /// The process has room for this many SQL threads.
    pub fn handle_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// The thread's statement has `used` its slice up, and is on this side by now.
    pub fn handle_overrun(
        &mut self,
        thread: ThreadId,
        side: Side,
        used: Duration,
        may_stop: bool,
    ) -> Overrun {
        let is_thread_wanted = may_stop && self.is_limited();
        let Some(mut running) = self.running.remove(&thread) else { return Overrun::Pause };
        let lane = self.next_lane(side, running.estimate, used);
        let is_next = self.has_place(lane) && self.queues.items(lane).next().is_none();
        // The more work a stop would lose, the more statements may keep their threads.
        let paused_max = self.config.long_places * running.lane.level.0 as usize;
        let may_pause = self.busy(|it| it.activity == Activity::Paused) < paused_max;
        let may_keep_thread = self.has_room(lane) && !is_thread_wanted;
        if may_stop && !(may_keep_thread && (is_next || may_pause)) {
            running.estimate.used = used;
            // It keeps its place until it has freed its memory.
            self.running.insert(thread, running);
            return Overrun::Stop;
        }
        running.lane = lane;
        running.set_activity(Activity::Paused);
        self.running.insert(thread, running);
        self.queues.push(lane, running.conn, Waiting::Paused(thread));
        Overrun::Pause
    }

    fn next_lane(&self, side: Side, estimate: Estimate, used: Duration) -> Lane {
        // Other clients may wait for a write's lock, so no estimate may delay it.
        let likely = if side == Side::Reads { self.long_costs.of(estimate) } else { used };
        Lane::towards(side, used, likely)
    }

    /// The thread's statement has stopped, and this work repeats it.
    pub fn handle_stopped(&mut self, thread: ThreadId, work: W) {
        if let Some(&Running { conn, lane, estimate, .. }) = self.running.get(&thread) {
            let next = self.next_lane(lane.side, estimate, estimate.used);
            self.queues.push(next, conn, Waiting::Work { work, estimate });
        }
        self.handle_finished(thread, Duration::ZERO);
    }

    /// The thread's statement has ended, and has `used` this much processor time. That is zero if it ended early.
    pub fn handle_finished(&mut self, thread: ThreadId, used: Duration) {
        let Some(finished) = self.running.remove(&thread) else { return };
        self.long_costs.handle_run(finished.estimate, used);
        if !finished.is_guest {
            self.idle.push(thread);
        }
    }

    /// The thread's statement begins or ends a wait for the disk.
    pub fn handle_disk_wait(&mut self, thread: ThreadId, waits: bool) {
        if let Some(running) = self.running.get_mut(&thread).filter(|it| it.activity != Activity::Overdue) {
            running.set_activity(if waits { Activity::WaitsForDisk } else { Activity::Working });
        }
    }

    /// The thread has had no work for a while. Returns whether it must end.
    pub fn handle_idle(&mut self, thread: ThreadId) -> bool {
        let ends = self.threads() > self.config.kept && self.idle.contains(&thread);
        self.idle.retain(|other| !ends || *other != thread);
        ends
    }

    /// Gives a first slice to the waiting reads whose [`PATIENCE`] has ended. Call it with each [`Self::handle_check`].
    pub fn handle_time(&mut self, now: Time) {
        for (conn, _) in self.untried.iter().filter(|(_, due)| **due <= now) {
            self.queues.move_to(Lane::SHORT_READS, *conn);
        }
        self.untried.retain(|_, due| *due > now);
    }

    /// Finds the statements that cannot report for themselves.
    ///
    /// `used` returns the processor time of a thread's statement, or `None` if the thread has yet to begin it. `is_asleep` returns
    /// whether a thread waits for something other than a processor, if the system tells. It is costly.
    pub fn handle_check(
        &mut self,
        used: impl Fn(ThreadId) -> Option<Duration>,
        is_asleep: impl Fn(ThreadId) -> Option<bool>,
    ) {
        let mut silent = Vec::new();
        for (thread, running) in &mut self.running {
            if matches!(running.activity, Activity::Paused | Activity::Overdue) {
                continue;
            }
            let Some(used) = used(*thread) else { continue };
            let has_worked = used.saturating_sub(std::mem::replace(&mut running.used, used)) >= WORK_MIN;
            running.silent_checks = if has_worked { 0 } else { running.silent_checks.saturating_add(1) };
            match running.activity {
                // The statement itself counts only from its first callback on.
                _ if used > 2 * running.lane.level.slice() => running.activity = Activity::Overdue,
                Activity::Blocked if has_worked => running.activity = Activity::Working,
                Activity::WaitsForDisk if running.silent_checks >= SILENT_CHECKS_MAX => {
                    running.activity = Activity::Blocked;
                }
                Activity::Working if !has_worked => silent.push((*thread, running.silent_checks)),
                _ => {}
            }
        }
        // A statement that has waited for a processor for as long as another has slept may have the mutex of SQLite for which
        // that one sleeps.
        silent.sort_unstable_by_key(|(_, checks)| Reverse(*checks));
        let is_awake =
            |(thread, checks): &&(_, u32)| !is_asleep(*thread).unwrap_or(*checks >= SILENT_CHECKS_MAX);
        let starved_checks = silent.iter().find(is_awake).map_or(0, |(_, checks)| *checks);
        for (thread, _) in silent.iter().take_while(|(_, checks)| *checks > starved_checks) {
            // At a later level, a start that was not needed takes a thread for longer.
            let is_proven =
                |it: &&mut Running| it.silent_checks >= (1 << it.lane.level.0).min(SILENT_CHECKS_MAX);
            if let Some(running) = self.running.get_mut(thread).filter(is_proven) {
                running.activity = Activity::Blocked;
            }
        }
    }

    /// A read that waits without a thread moves on once other runs have shown that it would be stopped again. Only the first of each
    /// lane is looked at.
    fn skip_levels(&mut self) {
        let outgrown = |this: &Self, lane: Lane| match this.queues.items(lane).next()? {
            (conn, Waiting::Work { estimate, .. })
                if lane.side == Side::Reads && lane.level > Level::FIRST =>
            {
                Some((*conn, this.next_lane(lane.side, *estimate, estimate.used)))
                    .filter(|(_, to)| *to > lane)
            }
            _ => None,
        };
        while let Some((conn, to)) = { self.queues.lanes().find_map(|lane| outgrown(self, lane)) } {
            self.queues.move_to(to, conn);
        }
    }

    pub fn poll_effect(&mut self) -> Option<Effect<W>> {
        self.skip_levels();
        let (lane, (conn, next)) =
            self.queues.lanes().filter(|lane| self.has_place(*lane)).find_map(|lane| {
                // At the limit, paused statements go first: the others wait for their threads.
                let has_room = self.has_room(lane);
                let can_run = |(_, it): &&(_, Waiting<W>)| has_room || matches!(it, Waiting::Paused(_));
                Some((lane, self.queues.items(lane).find(can_run)?))
            })?;
        // The thread for writes must exist: the system may refuse to start it later.
        let takes_last = lane.side == Side::Reads && self.limit > 1 && self.reading() + 1 >= self.threads();
        if matches!(next, Waiting::Work { .. }) && (self.idle.is_empty() || takes_last) {
            return (!std::mem::replace(&mut self.is_starting, true)).then_some(Effect::StartThread);
        }
        let conn = *conn;
        self.untried.remove(&conn);
        match self.queues.remove(conn)? {
            Waiting::Work { work, estimate } => {
                let thread = self.idle.pop()?;
                self.running.insert(thread, Running::new(conn, lane, estimate, false));
                Some(Effect::Run(thread, work, lane.level.slice()))
            }
            Waiting::Paused(thread) => {
                let running = self.running.get_mut(&thread)?;
                running.lane = lane;
                running.set_activity(Activity::Working);
                Some(Effect::Resume(thread))
            }
        }
    }

    /// The number of SQL threads that have such a statement.
    fn busy(&self, counts: impl Fn(&Running) -> bool) -> usize {
        self.running.values().filter(|it| !it.is_guest && counts(it)).count()
    }

    fn reading(&self) -> usize {
        self.busy(|it| it.lane.side == Side::Reads)
    }

    /// A level has half of its places while an earlier one has a queue, which then gets more of the processors.
    fn places(&self, lane: Lane) -> usize {
        if lane.level == Level::FIRST {
            self.config.first_places
        } else if self.queues.lanes().any(|other| other.level < lane.level) {
            self.config.long_places.div_ceil(2)
        } else {
            self.config.long_places
        }
    }

    fn has_place(&self, lane: Lane) -> bool {
        let count = |activity| {
            self.running
                .values()
                .filter(|it| it.lane.shares_places_with(lane) && it.activity == activity)
                .count()
        };
        count(Activity::Working) + count(Activity::WaitsForDisk).saturating_sub(DISK_WAITS_MAX)
            < self.places(lane)
    }

    /// Whether the limit leaves a thread for one more statement of this lane. Reads leave one to writes, and the long statements of
    /// a side leave two to shorter ones.
    fn has_room(&self, lane: Lane) -> bool {
        let limit = self.limit.max(self.threads());
        let keeping = || self.busy(|it| it.lane.keeps_threads() && it.lane.side == lane.side);
        self.busy(|_| true) < limit
            && (lane.side == Side::Writes || self.reading() + 1 < limit || limit == 1)
            && (!lane.keeps_threads() || keeping() < limit.saturating_sub(2).max(1))
    }
}

#[cfg(test)]
mod machine;
#[cfg(test)]
mod tests;
