//! What outlives a session: how current the archive is, which failures were logged, and whether to stop.
//!
//! The lag is measured with log indexes and the monotonic clock, so no wall clock can hide or fake it.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use dqlite_protocol::archived::{ArchiveHealth, Archived};

use super::{ArchiverOptions, TAKEOVER};
use crate::Moment;
use crate::format::header::RecordHeader;
use crate::succession::UNCONFIRMED;
use crate::write::SteadyClock;

/// How far the archive may lag, beside two intervals, before it counts as stuck. It allows for an election and a takeover.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The least time between two lines about a failure that goes on.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Limit for samples of the cluster's progress. Older ones are far beyond the allowed lag.
const SAMPLES_MAX: usize = 4096;

/// A line for the operator.
pub enum Notice {
    Info(String),
    Warning(String),
}

/// What can fail for a while.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    Follow,
    Store,
    /// Continuing what the archive has.
    Resume,
    /// Making the newest state restorable again.
    Repair,
    Audit,
    Base,
    /// Storing one part of a base.
    BasePart,
    Expire,
    /// Looking for the operator's confirmation.
    Confirm,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// It does not know the state of the archive yet, and reports only bad news.
    Preparing,
    /// It makes a copy, before which it can store no commit.
    Copying,
    Writing,
    /// Another archiver reports.
    StandingBy,
}

struct Failure {
    activity: Activity,
    text: String,
    since: Instant,
    logged: Instant,
}

impl Failure {
    /// What `status` says about it, if anything. A hiccup of the store ends within `patience`.
    fn problem(&self, patience: Duration) -> Option<String> {
        let lasts = self.since.elapsed() >= patience;
        let (counts, effect) = match self.activity {
            // The first two show otherwise. The third loses nothing, and stores forbid it on purpose.
            Activity::Follow | Activity::Confirm | Activity::Expire => return None,
            Activity::Store => (lasts, "is stuck"),
            Activity::Resume => (true, "is stuck"),
            Activity::Repair => (true, "cannot restore the newest state"),
            Activity::Audit => (lasts, "cannot be checked"),
            Activity::Base | Activity::BasePart => (lasts, "gets no new base"),
        };
        counts.then(|| format!("the archive {effect}: {}", self.text))
    }
}

struct State {
    is_stopped: bool,
    has_followed: bool,
    is_unconfirmed: bool,
    duty: Duty,
    /// When it started, or last stood by.
    on_duty_since: Instant,
    last: Option<RecordHeader>,
    whole_since: Option<Moment>,
    /// The archive has every commit up to then.
    complete_at: Option<Instant>,
    /// Indexes that the archive has not reached, and when the cluster had no later ones.
    samples: VecDeque<(u64, Instant)>,
    failing: Vec<Failure>,
    clock: SteadyClock,
}

impl State {
    fn settle_samples(&mut self) {
        let Some(stored) = self.last.map(|last| last.to.position.index) else { return };
        let reached = self.samples.iter().filter(|(index, _)| *index <= stored).map(|(_, at)| *at).max();
        self.complete_at = self.complete_at.max(reached);
        self.samples.retain(|(_, at)| Some(*at) > self.complete_at);
    }
}

pub struct Status {
    state: Mutex<State>,
    stopped: Condvar,
    started: Instant,
    writer: u64,
    interval: Duration,
    keep_for: Duration,
    log: fn(Notice),
}

impl Status {
    /// `writer` is a random number that tells this archiver from others.
    pub fn new(options: &ArchiverOptions, writer: u64, log: fn(Notice)) -> Self {
        let (started, interval, keep_for) = (Instant::now(), options.interval, options.keep_for);
        let state = State {
            is_stopped: false,
            has_followed: false,
            is_unconfirmed: false,
            duty: Duty::Preparing,
            on_duty_since: started,
            last: None,
            whole_since: None,
            complete_at: None,
            samples: VecDeque::new(),
            failing: Vec::new(),
            clock: SteadyClock::new(keep_for, wall()),
        };
        Self { state: Mutex::new(state), stopped: Condvar::new(), started, writer, interval, keep_for, log }
    }

    pub fn writer(&self) -> u64 {
        self.writer
    }

    /// What to tell the nodes, if anything.
    pub fn health(&self) -> Option<(Archived, ArchiveHealth)> {
        let (state, now) = (self.state(), wall());
        let lag = state.complete_at.map_or(state.on_duty_since, |at| at.max(state.on_duty_since)).elapsed();
        let in_time = (self.interval * 2 + LAG_MAX).saturating_sub(lag).as_secs();
        let problem = state.failing.iter().find_map(|failure| failure.problem(self.interval + TAKEOVER));
        let problem = problem.or_else(|| state.is_unconfirmed.then(|| UNCONFIRMED.to_owned()));
        let seconds_left = if problem.is_some() { 0 } else { in_time };
        let is_working = match state.duty {
            Duty::StandingBy => return None,
            Duty::Preparing if seconds_left > 0 => return None,
            Duty::Preparing => false,
            Duty::Copying => true,
            Duty::Writing => in_time > 0,
        };
        let times = Archived {
            commit: state.last.map_or(0, |last| last.to.time_us / 1_000_000),
            complete: state.complete_at.map_or(0, |at| now.saturating_sub(at.elapsed()).as_secs()),
            due: if seconds_left > 0 {
                now.as_secs() + seconds_left
            } else {
                now.saturating_sub(LAG_MAX).as_secs().max(1)
            },
        };
        let (since, last) =
            (state.whole_since.unwrap_or_default(), state.last.filter(|_| state.duty == Duty::Writing));
        let health = ArchiveHealth {
            writer: self.writer,
            is_storing: is_working && state.failing.iter().all(|it| it.activity != Activity::Store),
            seconds_left,
            keep_for: self.keep_for.as_secs(),
            since: since.time_us.div_ceil(1_000_000),
            since_index: since.position.index,
            record: last.map_or(0, |last| last.number),
            upload: last.map_or(0, |last| last.upload),
            problem: problem.unwrap_or_default(),
        };
        Some((times, health))
    }

    pub fn set_duty(&self, duty: Duty) {
        let mut state = self.state();
        if std::mem::replace(&mut state.duty, duty) == Duty::StandingBy && duty != Duty::StandingBy {
            state.on_duty_since = Instant::now();
            state.failing.clear();
        }
    }

    /// Notes the end of the archive, as a new session finds it.
    pub fn note_end(&self, last: Option<RecordHeader>) {
        let mut state = self.state();
        (state.last, state.whole_since) = (last, None);
    }

    pub fn note_stored(&self, record: RecordHeader) {
        let mut state = self.state();
        (state.last, state.duty) = (Some(record), Duty::Writing);
        state.settle_samples();
    }

    /// The cluster had committed nothing after this index at that time.
    pub fn note_committed(&self, index: u64, at: Instant) {
        let mut state = self.state();
        if state.samples.len() >= SAMPLES_MAX {
            state.samples.pop_front();
        }
        state.samples.push_back((index, at));
        state.settle_samples();
    }

    /// The archive has all that the cluster has committed.
    pub fn note_complete(&self) {
        self.state().complete_at = Some(Instant::now());
    }

    pub fn note_unconfirmed(&self, is_unconfirmed: bool) {
        if !std::mem::replace(&mut self.state().is_unconfirmed, is_unconfirmed) && is_unconfirmed {
            self.warn(UNCONFIRMED);
        }
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.state().is_unconfirmed
    }

    pub fn note_whole_since(&self, moment: Option<Moment>) {
        self.state().whole_since = moment;
    }

    /// The time in microseconds since 1970, if the clock has been steady for long enough to delete by it.
    pub fn trusted_time_us(&self) -> Option<u64> {
        let (mut state, now) = (self.state(), wall());
        state.clock.handle_reading(now, self.started.elapsed()).then(|| microseconds(now))
    }

    pub fn inform(&self, text: impl Display) {
        (self.log)(Notice::Info(text.to_string()));
    }

    pub fn warn(&self, text: impl Display) {
        (self.log)(Notice::Warning(text.to_string()));
    }

    /// Notes a failure, and logs it unless that was done just now.
    pub fn fail(&self, activity: Activity, error: impl Display) {
        let (mut state, text, now) = (self.state(), error.to_string(), Instant::now());
        match state.failing.iter_mut().find(|known| known.activity == activity) {
            Some(known) if known.logged.elapsed() < LOG_INTERVAL => return,
            Some(known) => (known.text, known.logged) = (text, now),
            None => state.failing.push(Failure { activity, text, since: now, logged: now }),
        }
        drop(state);
        if activity == Activity::Repair {
            self.warn(format_args!("{error}: the archiver stores the newest state again"));
        } else {
            self.warn(format_args!("the archiver will try again: {error}"));
        }
    }

    pub fn succeed(&self, activity: Activity) {
        let mut state = self.state();
        let failures = state.failing.len();
        state.has_followed |= activity == Activity::Follow;
        state.failing.retain(|known| known.activity != activity);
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

/// The time since 1970.
fn wall() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

pub fn microseconds(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}
