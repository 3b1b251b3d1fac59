//! Decides which work gets an SQL thread, and when a thread starts or ends. It has no threads or clock: the time, and the processor
//! time of statements, come in as arguments.
//!
//! Each [lane](super::lane) has a *place* for each processor, and further work queues. Costs are only estimates, so a statement
//! gives its place up when it blocks, or has used more processor time than its lane expects. A lane in which nothing ends also
//! starts a few more. So the threads follow the processors while statements end, and those that never end starve nobody.
//!
//! Invariants: no thread starts beyond the limit. Reads never have all threads, unless there is only one. Under the limit, a crowd
//! leaves some threads to statements of other shapes and costs.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use self::queues::{Queues, Waiting};
use self::running::{Activity, Running};
use super::lane::{Class, Estimate, Lane, PerLane, Side};
use crate::base::Time;
use crate::engine::ConnectionId;

mod queues;
mod running;

/// The interval of [`Scheduler::handle_check`] while work waits.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A lane in which nothing has begun or ended for this long starts one more statement. The statement may be short with its
/// parameters.
const QUIET: Duration = Duration::from_millis(256);

/// The statements that can work in a lane beyond its places for that reason.
const QUIET_STARTS_MAX: usize = 14;

/// That bound is lifted if nothing has ended in a lane for this long, and a statement like the waiting ones may be endless. A finite one
/// may then be anywhere in a queue of endless ones. Lanes for statements that take longer than this keep the bound.
const STUCK: Duration = Duration::from_secs(2);

/// The bound returns at this many statements, or a crowd of merely long ones would never see its first end.
const STUCK_THREADS_MAX: usize = 56;

/// A lane whose statements have used this much processor time between two checks is busy.
const BUSY: Duration = Duration::from_micros(500);

/// The blocked statements of a lane beyond which further ones keep their places. More would only queue at the disk.
const BLOCKED_MAX: usize = 64;

/// Under the limit, a shape that runs already leaves this many threads to others, or half of a lower limit. A new shape leaves half as
/// many, or none if its lane is empty.
const RESERVED_THREADS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The threads that stay while they are idle.
    pub kept: usize,
    /// The places of the two lanes for the shortest statements.
    pub short_places: usize,
    pub long_places: usize,
    /// All statements take turns at one lock, so one that sleeps is not blocked.
    pub takes_turns: bool,
}

/// An SQL thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ThreadId(pub u64);

#[derive(Debug, PartialEq, Eq)]
pub enum Effect<W> {
    /// Pass the work to this idle thread.
    Run(ThreadId, W),
    /// Start a thread, and then call [`Scheduler::handle_start`].
    StartThread,
}

#[derive(Clone, Copy, Debug, Default)]
struct LaneState {
    /// When a statement last began or ended here.
    moved_at: Time,
    ended_at: Time,
    is_quiet: bool,
    /// When it was last [`BUSY`], or a statement ended that was not blocked.
    busy_at: Time,
    /// Statements that have ended while blocked. Each has a successor that is presumed to block too, and needs no place.
    successors: usize,
    /// Every second start that is owed to a statement which has not ended goes to the newest work. That is where a finite statement
    /// is, behind a crowd of endless ones.
    forced_starts: u64,
    takes_newest: bool,
}

impl LaneState {
    fn note_forced_start(&mut self) {
        self.forced_starts += 1;
        self.takes_newest |= self.forced_starts.is_multiple_of(2);
    }
}

/// The running statements of a lane.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    working: usize,
    blocked: usize,
    all: usize,
}

impl Load {
    fn overdue(self) -> usize {
        self.all - self.working - self.blocked
    }
}

pub struct Scheduler<W> {
    config: Config,
    queues: Queues<W>,
    lanes: PerLane<LaneState>,
    running: BTreeMap<ThreadId, Running>,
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
            queues: Queues::default(),
            lanes: PerLane::default(),
            running: BTreeMap::new(),
            idle: Vec::new(),
            limit,
            is_starting: false,
        }
    }

    pub fn threads(&self) -> usize {
        self.running.len() + self.idle.len()
    }

    pub fn has_waiting(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Whether work would start under a higher limit.
    pub fn is_limited(&self) -> bool {
        let loads = self.loads();
        Lane::all().any(|lane| self.wants_thread(lane, &loads) && !self.is_within_limit(lane, &loads))
    }

    pub fn handle_work(&mut self, conn: ConnectionId, estimate: Estimate, work: W) {
        self.queues.push(Lane::of(estimate), Waiting { conn, shape: estimate.shape, work });
    }

    /// If the client's work still waits, it will end as soon as it begins.
    pub fn handle_interrupt(&mut self, conn: ConnectionId) {
        self.queues.move_client(conn, Lane::of(Estimate::TRIVIAL));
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

    pub fn handle_finished(&mut self, thread: ThreadId, now: Time) {
        let Some(finished) = self.running.remove(&thread) else { return };
        let state = &mut self.lanes[finished.lane()];
        state.ended_at = now;
        state.moved_at = now;
        state.is_quiet = false;
        if finished.activity() == Activity::Working {
            state.busy_at = now;
        }
        state.successors += usize::from(finished.was_seen_blocked() && self.queues.has_work(finished.lane()));
        self.idle.push(thread);
    }

    /// The thread's statement begins or ends a wait for the disk.
    pub fn handle_disk_wait(&mut self, thread: ThreadId, waits: bool) {
        if let Some(running) = self.running.get_mut(&thread) {
            running.set_waits_for_disk(waits);
        }
    }

    /// The thread has had no work for a while. Returns whether it must end.
    pub fn handle_idle(&mut self, thread: ThreadId) -> bool {
        let ends = self.threads() > self.config.kept && self.idle.contains(&thread);
        self.idle.retain(|other| !ends || *other != thread);
        ends
    }

    /// `used` returns the processor time of a thread's statement, or `None` if the thread has yet to begin it. `is_asleep` returns
    /// whether a thread waits for something other than a processor, if the system tells.
    pub fn handle_check(
        &mut self,
        used: impl Fn(ThreadId) -> Option<Duration>,
        is_asleep: impl Fn(ThreadId) -> Option<bool>,
        now: Time,
    ) {
        let mut worked = PerLane::<Duration>::default();
        let mut silent = Vec::new();
        let samples = Vec::from_iter(self.running.iter().map(|(thread, running)| {
            let used = used(*thread)?;
            let work = running.work_since_sample(used);
            worked[running.lane()] += work;
            if work.is_zero() && !running.is_waiting() {
                silent.push(*thread);
            }
            Some(used)
        }));
        for lane in Lane::all().filter(|lane| worked[*lane] >= BUSY) {
            self.lanes[lane].busy_at = now;
        }
        // A statement that waits for a processor may have one of SQLite's mutexes, for which the others sleep.
        let is_any_starved = LazyCell::new(|| silent.iter().any(|thread| is_asleep(*thread) == Some(false)));
        for ((thread, running), used) in self.running.iter_mut().zip(samples) {
            let Some(used) = used else { continue };
            let before = *running;
            let state = &mut self.lanes[running.lane()];
            let is_asleep = || {
                let may_queue = self.config.takes_turns || !before.stands_still(used, now) && *is_any_starved;
                if may_queue { Some(false) } else { is_asleep(*thread) }
            };
            running.handle_sample(used, is_asleep, state.busy_at, now);
            if before.activity() == Activity::Working && running.activity() != Activity::Working {
                state.note_forced_start();
            }
            if running.class() > before.class() {
                demote_alike(&mut self.queues, &before);
            }
        }
        self.find_quiet_lanes(now);
    }

    fn find_quiet_lanes(&mut self, now: Time) {
        let loads = self.loads();
        for lane in Lane::all().filter(|lane| self.queues.has_work(*lane)) {
            let state = self.lanes[lane];
            let quiet_for = now.since(state.moved_at);
            if !state.is_quiet
                && quiet_for >= QUIET / 2
                && self.patience(lane, &loads, now).is_some_and(|it| quiet_for >= it)
            {
                self.lanes[lane].is_quiet = true;
                self.lanes[lane].note_forced_start();
            }
        }
    }

    /// How long nothing may begin or end in a lane before it starts one more statement. Each such start makes the next wait longer.
    fn patience(&self, lane: Lane, loads: &PerLane<Load>, now: Time) -> Option<Duration> {
        let times =
            |time: Duration, count: usize| time.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX));
        let is_suspect = |shape| self.running.values().any(|it| it.shape() == shape && it.may_be_endless());
        let busy = self.busy(lane.side(), loads);
        let may_be_endless = busy < STUCK_THREADS_MAX
            && lane.class().time() < STUCK
            && now.since(self.lanes[lane].ended_at) >= STUCK
            && self.queues.has_shape(lane, is_suspect);
        let extra = loads[lane].working.saturating_sub(self.places(lane));
        if may_be_endless {
            Some(QUIET / 2 + times(QUIET / 32, busy))
        } else {
            (extra < QUIET_STARTS_MAX).then(|| QUIET + times(QUIET / 2, extra))
        }
    }

    pub fn poll_effect(&mut self, now: Time) -> Option<Effect<W>> {
        if self.queues.is_empty() {
            return None;
        }
        let loads = self.loads();
        let ready = Lane::all()
            .filter(|lane| self.wants_thread(*lane, &loads) && self.is_within_limit(*lane, &loads));
        // If threads are scarce, a lane gets one when its time has passed since the last. So short statements go first, but not always.
        let due =
            |lane: &Lane| (lane.side(), self.lanes[*lane].moved_at.after(lane.class().time().min(QUIET)));
        let lane = ready.min_by_key(due)?;
        // The thread for writes must exist: the system may refuse to start it later.
        let spares_last = lane.side() == Side::Reads && self.limit > 1;
        let reading = self.busy(Side::Reads, &loads);
        if self.idle.is_empty() || spares_last && reading + 1 >= self.threads() {
            return (!std::mem::replace(&mut self.is_starting, true)).then_some(Effect::StartThread);
        }
        let has_place = self.has_place(lane, loads[lane]);
        let admits_any = self.admits_any(lane, &loads);
        let state = &mut self.lanes[lane];
        let is_wanted = |shape| admits_any || !runs(&self.running, shape);
        let waiting = self.queues.pop(lane, std::mem::take(&mut state.takes_newest), is_wanted)?;
        let is_successor = !has_place && state.successors > 0;
        state.successors =
            if self.queues.has_work(lane) { state.successors - usize::from(is_successor) } else { 0 };
        state.moved_at = now;
        state.is_quiet = false;
        let presumed = if is_successor { Activity::Blocked } else { Activity::Working };
        let overdue = Lane::all().filter(|it| it.side() == lane.side()).map(|it| loads[it].overdue()).sum();
        let thread = self.idle.pop()?;
        self.running.insert(thread, Running::new(lane, waiting.shape, overdue, presumed, now));
        Some(Effect::Run(thread, waiting.work))
    }

    fn loads(&self) -> PerLane<Load> {
        let mut loads = PerLane::<Load>::default();
        for running in self.running.values() {
            let load = &mut loads[running.lane()];
            load.working += usize::from(running.activity() == Activity::Working);
            load.blocked += usize::from(running.activity() == Activity::Blocked);
            load.all += 1;
        }
        loads
    }

    fn busy(&self, side: Side, loads: &PerLane<Load>) -> usize {
        Lane::all().filter(|lane| lane.side() == side).map(|lane| loads[lane].all).sum()
    }

    fn places(&self, lane: Lane) -> usize {
        if lane.is_short() { self.config.short_places } else { self.config.long_places }
    }

    fn has_place(&self, lane: Lane, load: Load) -> bool {
        load.working + load.blocked.saturating_sub(BLOCKED_MAX) < self.places(lane)
    }

    fn wants_thread(&self, lane: Lane, loads: &PerLane<Load>) -> bool {
        let state = &self.lanes[lane];
        let load = loads[lane];
        self.queues.has_work(lane)
            && (self.has_place(lane, load)
                || state.successors > 0 && load.blocked < BLOCKED_MAX
                || state.is_quiet)
    }

    fn is_within_limit(&self, lane: Lane, loads: &PerLane<Load>) -> bool {
        let reserved = if loads[lane].all == 0 { 0 } else { self.reserved() / 2 };
        self.admits_any(lane, loads)
            || self.leaves(lane.side(), reserved, loads)
                && self.queues.has_shape(lane, |it| !runs(&self.running, it))
    }

    /// Otherwise the lane may start only statements of a shape that does not run yet.
    fn admits_any(&self, lane: Lane, loads: &PerLane<Load>) -> bool {
        let is_first_short = lane.is_short() && loads[lane].all == 0;
        self.leaves(lane.side(), if is_first_short { 0 } else { self.reserved() }, loads)
    }

    fn reserved(&self) -> usize {
        RESERVED_THREADS.min(self.limit.max(self.threads()) / 2)
    }

    /// Whether one more statement would leave this many threads within the limit.
    fn leaves(&self, side: Side, reserved: usize, loads: &PerLane<Load>) -> bool {
        let limit = self.limit.max(self.threads());
        let same_side = self.busy(side, loads);
        match side {
            // Reads do not count against the reserve here, or they could keep a write waiting behind an endless one.
            Side::Writes => self.running.len() < limit && same_side + reserved < limit,
            Side::Reads => self.running.len() + reserved < limit && (same_side + 1 < limit || limit == 1),
        }
    }
}

fn runs(running: &BTreeMap<ThreadId, Running>, shape: u64) -> bool {
    running.values().any(|running| running.shape() == shape)
}

/// A statement has outgrown its class, so the waiting ones of its shape move up by one class. A crowd whose cost was underestimated
/// soon leaves the lanes of short statements, while a single outlier does little harm. In the longer classes they stay one behind,
/// or they would follow an endless statement without ever starting.
fn demote_alike<W>(queues: &mut Queues<W>, before: &Running) {
    let side = before.lane().side();
    let reached = before.class().max(before.class().longer().min(Class::UNKNOWN));
    let mut shorter = Vec::from_iter(Lane::all().filter(|it| it.side() == side && it.class() < reached));
    shorter.sort_by_key(|lane| Reverse(lane.class()));
    for from in shorter {
        queues.move_shape(before.shape(), from, Lane::new(side, Some(from.class().longer())));
    }
}

#[cfg(test)]
mod tests;
