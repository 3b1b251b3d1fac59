//! What outlives a session: how current the archive is, which failures were logged, and whether to stop.

use std::fmt::Display;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::TAKEOVER;
use crate::Moment;

/// How far the archive may lag, beside two intervals, before it counts as stuck. It allows for an election, a takeover and
/// clocks that differ.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The least time between two lines about a failure that goes on.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A line for the operator.
pub enum Notice {
    Info(String),
    Warning(String),
}

/// How current an archive is. Times are microseconds since 1970, or 0 if they are not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The time of the newest stored commit.
    pub commit_us: u64,
    /// The archive has every commit up to this time, which goes on while the cluster is idle.
    pub complete_us: u64,
    /// If there is no news by this time, the archive is stuck.
    pub due_us: u64,
}

/// What can fail for a while.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    Follow,
    Store,
    Upkeep,
    /// Continuing what the archive has.
    Resume,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    has_followed: bool,
    commit_us: u64,
    complete_us: u64,
    /// What fails now, and when that was logged.
    failing: Vec<(Activity, Instant)>,
}

pub struct Status {
    state: Mutex<State>,
    stopped: Condvar,
    started_us: u64,
    interval: Duration,
    log: fn(Notice),
}

impl Status {
    pub fn new(interval: Duration, log: fn(Notice)) -> Self {
        Self { state: Mutex::default(), stopped: Condvar::new(), started_us: now_us(), interval, log }
    }

    pub fn health(&self) -> Health {
        let state = self.state();
        let is_store_down = state.failing.iter().any(|(activity, _)| *activity == Activity::Store);
        let lag = if is_store_down { self.interval + TAKEOVER } else { self.interval * 2 + LAG_MAX };
        let due_us = state.complete_us.max(self.started_us).saturating_add(microseconds(lag));
        Health { commit_us: state.commit_us, complete_us: state.complete_us, due_us }
    }

    /// Notes the end of the archive.
    pub fn note_stored(&self, end: Option<Moment>) {
        let commit_us = end.map_or(0, |end| end.time_us);
        self.state().commit_us = commit_us;
        self.note_complete(commit_us);
    }

    /// A node whose clock is ahead must not postpone the alarm.
    pub fn note_complete(&self, time_us: u64) {
        let mut state = self.state();
        state.complete_us = state.complete_us.max(time_us.min(now_us()));
    }

    pub fn inform(&self, text: impl Display) {
        (self.log)(Notice::Info(text.to_string()));
    }

    pub fn warn(&self, text: impl Display) {
        (self.log)(Notice::Warning(text.to_string()));
    }

    /// Notes a failure, and logs it unless that was done just now.
    pub fn fail(&self, activity: Activity, error: impl Display) {
        let mut state = self.state();
        if state.failing.iter().any(|(known, logged)| *known == activity && logged.elapsed() < LOG_INTERVAL) {
            return;
        }
        state.failing.retain(|(known, _)| *known != activity);
        state.failing.push((activity, Instant::now()));
        drop(state);
        self.warn(format_args!("the archiver will try again: {error}"));
    }

    pub fn succeed(&self, activity: Activity) {
        let mut state = self.state();
        let failures = state.failing.len();
        state.has_followed |= activity == Activity::Follow;
        state.failing.retain(|(known, _)| *known != activity);
        if failures > 0 && state.failing.is_empty() {
            drop(state);
            self.inform("the archiver works again");
        }
    }

    pub fn has_followed(&self) -> bool {
        self.state().has_followed
    }

    pub fn stop(&self) {
        self.state().is_stopped = true;
        self.stopped.notify_all();
    }

    pub fn is_stopped(&self) -> bool {
        self.state().is_stopped
    }

    /// Waits so long, or until the archiver is stopped.
    pub fn pause(&self, time: Duration) {
        drop(self.stopped.wait_timeout_while(self.state(), time, |state| !state.is_stopped));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn now_us() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, microseconds)
}

pub fn microseconds(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}
