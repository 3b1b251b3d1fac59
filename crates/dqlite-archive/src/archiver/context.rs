//! The state that all parts of an archiver share, and their interface to clocks and to the cluster.

use std::fmt::Display;
use std::fs::File;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dqlite_formats::cluster::Origin;
use dqlite_formats::protocol::archived::{ArchiveHealth, Archived, Branch};
use dqlite_formats::protocol::report::Report;
use dqlite_wire::follow::{FollowError, FollowEvent, Position};

use super::{ArchiverOptions, RunsIn};
use crate::Store;
use crate::decisions::RETRY;
use crate::decisions::health::{Activity, ArchiverHealth, HealthConfig, Notice, Phase};
use crate::decisions::journal::Journal;
use crate::decisions::resume::ArchiverFault;
use crate::log::Log;
use crate::seeded::{self, ArchiveBug};
use crate::write::SteadyClock;

/// No upkeep begins within this time of a stop's deadline.
const FINISH_RESERVE: Duration = Duration::from_secs(1);

/// The longest pause while the archiver is stopping.
const FINISH_PAUSE: Duration = Duration::from_millis(100);

/// How often to poll for a node's confirmation that nothing has changed. Each poll takes up to a quarter of a
/// second.
const UNCHANGED_POLLS_MAX: usize = 4;

/// The committed pages of a cluster.
pub trait CommitStream: Send {
    /// Returns the next event, or `None` after a short timeout.
    fn next_event(&mut self) -> Result<Option<FollowEvent>, FollowError>;

    /// A server that has ended a copy because it could not read a page.
    fn damaged_server(&self) -> Option<&str>;
}

/// The archiver's access to clocks, the cluster, its journal and logging.
pub trait Environment: Send + Sync {
    /// The monotonic time since the archiver's start.
    fn now(&self) -> Duration;

    /// The time since 1970.
    fn wall(&self) -> Duration;

    /// The stream after a position. It begins with a copy if the cluster cannot continue from there.
    fn follow(&self, after: Option<Position>) -> Box<dyn CommitStream>;

    fn leader(&self) -> Option<u64>;

    /// The report of the first of the given servers that answers.
    fn report(&self) -> Option<Report>;

    fn leader_report(&self) -> Option<Report>;

    /// How the cluster began, if it has an identity.
    fn origin(&self) -> anyhow::Result<Option<Origin>>;

    /// The text of the upkeep journal, which is empty at first.
    fn load_journal(&self) -> String;

    fn save_journal(&self, text: &str);

    fn notify(&self, notice: Notice);
}

/// The result of the last run of `verify`, as the nodes report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastVerification {
    pub time: u64,
    pub has_findings: bool,
}

struct State {
    health: ArchiverHealth,
    clock: SteadyClock,
    has_followed: bool,
    verification: LastVerification,
    journal: Journal,
    stop: Option<Stop>,
    /// The position of the cluster's first state, if the restored timeline already has that state but the archiver
    /// uploads a copy anyway.
    restored: Option<Position>,
}

#[derive(Clone, Copy)]
struct Stop {
    /// The index that the archive must reach before the archiver ends.
    index: u64,
    deadline: Duration,
    /// The archive has that index, and only upkeep is left.
    is_stored: bool,
}

pub struct Context {
    pub store: Arc<dyn Store>,
    pub world: Box<dyn Environment>,
    pub options: ArchiverOptions,
    pub host: RunsIn,
    /// A random number that identifies this archiver.
    pub writer: u64,
    state: Mutex<State>,
    finishing: Condvar,
}

impl Context {
    /// `name` tells the operator where the archiver runs.
    pub fn new(
        store: Arc<dyn Store>,
        world: Box<dyn Environment>,
        options: ArchiverOptions,
        (host, name): (RunsIn, String),
        writer: u64,
    ) -> Self {
        let location = options.location.clone();
        let interval = options.interval;
        let keep_for = options.keep_for;
        let kept =
            if seeded::has(ArchiveBug::JournalIsNotKept) { String::new() } else { world.load_journal() };
        let mut journal = Journal::decode(&kept, &location);
        journal.handle_start(world.wall(), keep_for);
        world.save_journal(&journal.encode(&location));
        let identity = options.identity.clone();
        let config = HealthConfig {
            writer,
            host: name,
            location,
            identity,
            interval,
            keep_for,
            can_recover: store.can_recover(),
        };
        let state = Mutex::new(State {
            health: ArchiverHealth::new(config),
            clock: SteadyClock::new(keep_for, world.wall()),
            has_followed: false,
            verification: LastVerification::default(),
            journal,
            stop: None,
            restored: None,
        });
        Self { store, world, options, host, writer, state, finishing: Condvar::new() }
    }

    pub fn log(&self, branch: Branch) -> Log {
        Log { store: Arc::clone(&self.store), timeline: branch.timeline() }
    }

    /// The fingerprint of the recipients, or 0.
    pub fn keys(&self) -> u64 {
        self.options.keys.as_ref().map_or(0, |keys| keys.fingerprint())
    }

    pub fn leads(&self) -> bool {
        matches!(self.host, RunsIn::Node(id) if self.world.leader() == Some(id))
    }

    /// Runs `call` on the health state machine, then logs the notices that it has produced.
    pub fn health<T>(&self, call: impl FnOnce(&mut ArchiverHealth) -> T) -> T {
        let mut state = self.state();
        let result = call(&mut state.health);
        let notices: Vec<Notice> = std::iter::from_fn(|| state.health.poll_notice()).collect();
        drop(state);
        notices.into_iter().for_each(|notice| self.world.notify(notice));
        result
    }

    /// The report to send to the nodes, if there is one.
    pub fn report(&self) -> Option<(Archived, ArchiveHealth)> {
        self.health(|it| it.report(self.world.now(), self.world.wall()))
    }

    pub fn enter(&self, phase: Phase) {
        self.health(|it| it.handle_phase(phase, self.world.now()));
    }

    pub fn fail(&self, activity: Activity, error: impl Display) {
        self.health(|it| it.handle_failure(activity, &format!("{error:#}"), self.world.now()));
    }

    pub fn succeed(&self, activity: Activity) {
        self.health(|it| it.handle_success(activity));
    }

    pub fn inform(&self, text: impl Display) {
        self.world.notify(Notice::Info(text.to_string()));
    }

    pub fn warn(&self, text: impl Display) {
        self.world.notify(Notice::Warning(text.to_string()));
    }

    /// Returns the next event, or `None` after a short timeout. Failures are logged.
    pub fn poll(&self, stream: &mut dyn CommitStream) -> Result<Option<FollowEvent>, ArchiverFault> {
        let error = match stream.next_event() {
            Ok(None) => return Ok(None),
            Ok(event) => {
                self.state().has_followed = true;
                self.succeed(Activity::Follow);
                return Ok(event);
            }
            Err(error) => error,
        };
        let is_refused = !matches!(error, FollowError::Unavailable(_));
        let is_misdirected = is_refused && self.host == RunsIn::Command && !self.state().has_followed;
        if is_misdirected || self.is_out_of_time() {
            return Err(ArchiverFault::Cluster(error));
        }
        self.fail(Activity::Follow, error);
        if is_refused {
            self.pause(RETRY);
        }
        Ok(None)
    }

    /// Waits for the first change, or for a heartbeat that confirms there is none. Returns `None` if the archiver
    /// is stopping and need not wait, because the `stored` index is all that the stop requires.
    pub fn first_event(
        &self,
        stream: &mut dyn CommitStream,
        stored: u64,
    ) -> Result<Option<FollowEvent>, ArchiverFault> {
        loop {
            let was_finished = self.is_finished_at(stored);
            match self.poll(stream) {
                // The node may still turn out to lack the next entry.
                Ok(Some(FollowEvent::Heartbeat { is_newest: false, .. }) | None) if !was_finished => {}
                Err(_) if was_finished => return Ok(None),
                event => return event,
            }
        }
    }

    /// Whether the cluster has had no leader since the archiver's start, as far as the given servers know.
    pub fn has_had_no_leader(&self) -> bool {
        let has_followed = self.state().has_followed;
        !has_followed && self.world.leader().is_none()
    }

    /// The branch that was archived in this location, according to a node's report.
    pub fn remembered_in(&self, report: &Report) -> Option<Branch> {
        let name = ArchiveHealth::clean(&self.options.location);
        report.archives().into_iter().find(|it| it.location == name)?.branch
    }

    pub fn journal(&self) -> Journal {
        self.state().journal
    }

    /// Changes the journal, and saves it. `change` also gets the time.
    pub fn update_journal(&self, change: impl FnOnce(&mut Journal, u64)) {
        let wall = self.world.wall().as_secs();
        let mut state = self.state();
        let before = state.journal;
        state.journal.handle_reading(wall);
        change(&mut state.journal, wall);
        let after = state.journal;
        drop(state);
        if after != before {
            self.world.save_journal(&after.encode(&self.options.location));
        }
    }

    /// Creates an anonymous file for pages. The archiver also works without one, but then uploads more.
    pub fn temporary_file(&self) -> Option<File> {
        let directory = &self.options.cache_directory;
        let warn = |error: &std::io::Error| {
            let place = directory.display();
            self.warn(format_args!("the archive grows faster without a page cache in {place}: {error}"));
        };
        tempfile::tempfile_in(directory).inspect_err(warn).ok()
    }

    /// The time since 1970 by which objects may expire: the current time if the clock has been steady for long
    /// enough, otherwise a trusted reading from an earlier run.
    pub fn trusted_wall(&self) -> Option<Duration> {
        let wall = self.world.wall();
        let now = self.world.now();
        let mut state = self.state();
        let Journal { started, trusted, .. } = state.journal;
        let earlier = (trusted > 0 && started <= wall.as_secs()).then(|| Duration::from_secs(trusted));
        state.clock.handle_reading(wall, now).then_some(wall).or(earlier)
    }

    pub fn note_verification(&self, verification: LastVerification) {
        self.state().verification = verification;
    }

    pub fn verification(&self) -> LastVerification {
        self.state().verification
    }

    /// Asks the archiver to stop once it has stored all entries up to `index`, and any others that it has received.
    /// It keeps trying for `limit`.
    pub fn finish(&self, index: u64, limit: Duration) {
        let index = if seeded::has(ArchiveBug::StopDoesNotWait) { 0 } else { index };
        self.state().stop = Some(Stop { index, deadline: self.world.now() + limit, is_stored: false });
        self.finishing.notify_all();
    }

    pub fn is_out_of_time(&self) -> bool {
        let stop = self.state().stop;
        stop.is_some_and(|stop| {
            self.world.now() >= stop.deadline || seeded::has(ArchiveBug::StopDoesNotRetry)
        })
    }

    /// Whether a stop may wait for upkeep. A node that has acknowledged no commit leaves upkeep to the other nodes.
    pub fn has_time_for_upkeep(&self) -> bool {
        if seeded::has(ArchiveBug::StopSkipsUpkeep) {
            return false;
        }
        let stop = self.state().stop;
        stop.is_some_and(|stop| stop.index > 0 && self.world.now() + FINISH_RESERVE < stop.deadline)
    }

    /// Records whether the archive has all commits that the stop waits for.
    pub fn note_all_stored(&self, is_stored: bool) {
        if let Some(stop) = &mut self.state().stop {
            stop.is_stored = is_stored;
        }
    }

    pub fn is_all_stored(&self) -> bool {
        self.state().stop.is_some_and(|stop| stop.is_stored)
    }

    /// Records that the timeline which was restored already has the cluster's state at this position.
    pub fn note_restored(&self, position: Position) {
        self.state().restored = Some(position);
    }

    /// Whether no entry between the restored state and `index` has changed data, so that a stop cannot lose
    /// anything.
    pub fn is_unchanged_at(&self, index: u64) -> bool {
        let Some(restored) = self.state().restored else { return false };
        let mut stream = self.world.follow(Some(restored));
        for _ in 0..UNCHANGED_POLLS_MAX {
            match stream.next_event() {
                Ok(Some(FollowEvent::Heartbeat { position, .. })) if position.index >= index => return true,
                Ok(Some(FollowEvent::Heartbeat { .. }) | None) => {}
                Ok(Some(_)) | Err(_) => return false,
            }
        }
        false
    }

    /// The result of a stop after all commits are stored. It is an error if a restore might still miss them.
    pub fn verdict(&self) -> Result<(), ArchiverFault> {
        match self.health(|it| it.loss()) {
            // This node has acknowledged nothing. For a command, that index only means that no node answers.
            Some(_) if self.is_finished_at(0) && self.host != RunsIn::Command => Ok(()),
            Some(reason) => Err(ArchiverFault::Unrestorable(reason)),
            None => Ok(()),
        }
    }

    pub fn is_finishing(&self) -> bool {
        self.last_index().is_some()
    }

    /// Whether the archiver may end if the archive has this index.
    pub fn is_finished_at(&self, index: u64) -> bool {
        self.last_index().is_some_and(|last| last <= index)
    }

    /// Sleeps for `time`, or until the archiver is asked to stop.
    pub fn pause(&self, time: Duration) {
        if self.is_finishing() {
            dqlite_wire::pause(time.min(FINISH_PAUSE));
        } else if !time.is_zero() {
            drop(self.finishing.wait_timeout_while(self.state(), time, |state| state.stop.is_none()));
        }
    }

    fn last_index(&self) -> Option<u64> {
        self.state().stop.map(|stop| stop.index)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The cluster identity that an event names.
pub fn history_of(event: &FollowEvent) -> Option<u64> {
    match event {
        FollowEvent::CopyBegin { history, .. } => Some(*history),
        FollowEvent::CopyEnd { position, .. }
        | FollowEvent::EntryEnd { position, .. }
        | FollowEvent::Heartbeat { position, .. } => Some(position.history),
        FollowEvent::Database { .. }
        | FollowEvent::Pages(_)
        | FollowEvent::Deleted { .. }
        | FollowEvent::Abandoned => None,
    }
}
