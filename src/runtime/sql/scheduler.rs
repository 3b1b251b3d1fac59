//! Decides which work gets an SQL thread, and when a thread starts or ends. It has no threads or clock: the time, and the processor
//! time of statements, come in as arguments.
//!
//! Each [lane](super::lane) has a *place* for each processor, and further work queues. Costs are only estimates, so a statement
//! gives its place up when it blocks, or has used more processor time than its lane expects. A lane in which nothing ends also
//! starts a few more. So the threads follow the processors while statements end, and those that never end starve nobody.
//!
//! Invariants: no thread starts beyond the limit. Reads never have all threads, unless there is only one. Under the limit, a lane
//! with a running statement leaves some threads to the others.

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
/// parameters. Each such start adds half of this time to the wait for the next.
const QUIET: Duration = Duration::from_millis(256);

/// A lane whose statements have used this much processor time between two checks is busy.
const BUSY: Duration = Duration::from_micros(500);

/// The statements that can work in a lane beyond its places for that reason.
const QUIET_STARTS_MAX: usize = 14;

/// The blocked statements of a lane beyond which further ones keep their places. More would only queue at the disk.
const BLOCKED_MAX: usize = 64;

/// The most threads that a busy lane leaves to the others. It leaves half of a lower limit.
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
        let samples = Vec::from_iter(self.running.iter().map(|(thread, running)| {
            let used = used(*thread)?;
            worked[running.lane()] += running.work_since_sample(used);
            Some(used)
        }));
        for lane in Lane::all().filter(|lane| worked[*lane] >= BUSY) {
            self.lanes[lane].busy_at = now;
        }
        for ((thread, running), used) in self.running.iter_mut().zip(samples) {
            let Some(used) = used else { continue };
            let before = *running;
            let state = &mut self.lanes[running.lane()];
            let is_asleep = || if self.config.takes_turns { Some(false) } else { is_asleep(*thread) };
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
            let extra = loads[lane].working.saturating_sub(self.places(lane));
            let patience = QUIET + (QUIET / 2).saturating_mul(u32::try_from(extra).unwrap_or(u32::MAX));
            let state = &mut self.lanes[lane];
            if !state.is_quiet && now.since(state.moved_at) >= patience {
                state.is_quiet = true;
                state.note_forced_start();
            }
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
        let state = &mut self.lanes[lane];
        let waiting = self.queues.pop(lane, std::mem::take(&mut state.takes_newest))?;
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
                || state.is_quiet && load.working < self.places(lane) + QUIET_STARTS_MAX)
    }

    fn is_within_limit(&self, lane: Lane, loads: &PerLane<Load>) -> bool {
        let limit = self.limit.max(self.threads());
        let reserved = if loads[lane].all == 0 { 0 } else { RESERVED_THREADS.min(limit / 2) };
        let same_side = self.busy(lane.side(), loads);
        match lane.side() {
            // Reads do not count against the reserve here, or they could keep a write waiting behind an endless one.
            Side::Writes => self.running.len() < limit && same_side + reserved < limit,
            Side::Reads => self.running.len() + reserved < limit && (same_side + 1 < limit || limit == 1),
        }
    }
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
