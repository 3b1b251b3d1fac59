//! What all parts of an archiver share, and what they need of the world beside the store.

use std::fmt::Display;
use std::fs::File;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use dqlite_protocol::archived::{ArchiveHealth, Archived, Branch};
use dqlite_protocol::report::Report;
use dqlite_wire::follow::{FollowError, FollowEvent, Position};

use super::{ArchiverOptions, Host};
use crate::Store;
use crate::decisions::RETRY;
use crate::decisions::health::{Activity, ArchiverHealth, HealthConfig, Notice, Phase};
use crate::decisions::resume::ArchiverFault;
use crate::log::Log;
use crate::ownership::{self, Ownership};
use crate::seeded::{self, ArchiveBug};
use crate::write::SteadyClock;

/// How long an archiver that finishes waits for a node that it can follow.
const FINISH_PATIENCE: Duration = Duration::from_secs(3);

/// Limit for its pauses then.
const FINISH_PAUSE: Duration = Duration::from_millis(100);

/// The committed pages of a cluster.
pub trait CommitStream: Send {
    /// `None` after a short while.
    fn next_event(&mut self) -> Result<Option<FollowEvent>, FollowError>;

    /// A server that has ended a copy because it could not read a page.
    fn damaged_server(&self) -> Option<&str>;
}

/// Clocks, the cluster, and the log.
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

    /// Whether the cluster was founded, rather than restored or recovered.
    fn began_empty(&self) -> anyhow::Result<bool>;

    fn notify(&self, notice: Notice);
}

/// What the nodes keep of the last run of `verify`.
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
    /// The index that the archive must reach before the archiver ends.
    last_index: Option<u64>,
}

pub struct Context {
    pub store: Arc<dyn Store>,
    pub world: Box<dyn Environment>,
    pub options: ArchiverOptions,
    pub host: Host,
    /// A random number that tells this archiver from others.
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
        (host, name): (Host, String),
        writer: u64,
    ) -> Self {
        let (location, interval, keep_for) = (options.location.clone(), options.interval, options.keep_for);
        let state = Mutex::new(State {
            health: ArchiverHealth::new(HealthConfig { writer, host: name, location, interval, keep_for }),
            clock: SteadyClock::new(keep_for, world.wall()),
            has_followed: false,
            verification: LastVerification::default(),
            last_index: None,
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
        matches!(self.host, Host::Node(id) if self.world.leader() == Some(id))
    }

    /// Calls the health's core, and logs what it has to say.
    pub fn health<T>(&self, call: impl FnOnce(&mut ArchiverHealth) -> T) -> T {
        let mut state = self.state();
        let result = call(&mut state.health);
        let notices: Vec<Notice> = std::iter::from_fn(|| state.health.poll_notice()).collect();
        drop(state);
        notices.into_iter().for_each(|notice| self.world.notify(notice));
        result
    }

    /// What to tell the nodes, if anything.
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

    /// The next event, or `None` after a short while. Failures are logged.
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
        let lasts = |since: Duration| self.world.now() >= since + FINISH_PATIENCE;
        let is_gone = self.health(|it| it.failing_since(Activity::Follow)).is_some_and(lasts);
        let is_misdirected = is_refused && self.host == Host::Command && !self.state().has_followed;
        if is_misdirected || (is_gone && self.last_index().is_some_and(|index| index > 0)) {
            return Err(ArchiverFault::Cluster(error));
        }
        self.fail(Activity::Follow, error);
        if is_refused {
            self.pause(RETRY);
        }
        Ok(None)
    }

    /// Waits for the first change, or for the news that there is none. `None` if the archiver finishes without it, since
    /// the archive has reached the `stored` index.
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

    /// What the node with this report remembers as archived in this location.
    pub fn remembered_in(&self, report: &Report) -> Option<Branch> {
        let name = ArchiveHealth::clean(&self.options.location);
        report.archives().into_iter().find(|it| it.location == name)?.branch
    }

    /// Reads who owns the location, after claiming it if this cluster may.
    pub fn settle_ownership(&self, own: Branch) -> anyhow::Result<Ownership> {
        let remembered = || {
            let reports: Vec<Report> =
                self.world.report().into_iter().chain(self.world.leader_report()).collect();
            ensure!(!reports.is_empty(), "no node says whether this cluster has used the archive before");
            let known =
                reports.iter().filter_map(|it| self.remembered_in(it)).chain(self.health(|it| it.branch()));
            Ok(known.max_by_key(|it| it.history == own.history))
        };
        ownership::settle(&self.store, own, remembered, || self.world.began_empty())
    }

    /// A file without a name, for pages. The archiver can do without, at the cost of larger uploads.
    pub fn temporary_file(&self) -> Option<File> {
        let directory = &self.options.cache_directory;
        let warn = |error: &std::io::Error| {
            let place = directory.display();
            self.warn(format_args!("the archive grows faster without a page cache in {place}: {error}"));
        };
        tempfile::tempfile_in(directory).inspect_err(warn).ok()
    }

    /// The time since 1970, if the clock has been steady for long enough to delete by it.
    pub fn trusted_wall(&self) -> Option<Duration> {
        let wall = self.world.wall();
        self.state().clock.handle_reading(wall, self.world.now()).then_some(wall)
    }

    pub fn note_verification(&self, verification: LastVerification) {
        self.state().verification = verification;
    }

    pub fn verification(&self) -> LastVerification {
        self.state().verification
    }

    /// Has the archiver end once the archive has all entries up to this index, and all that it has received.
    pub fn finish(&self, index: u64) {
        self.state().last_index = Some(if seeded::has(ArchiveBug::StopDoesNotWait) { 0 } else { index });
        self.finishing.notify_all();
    }

    pub fn is_finishing(&self) -> bool {
        self.last_index().is_some()
    }

    /// Whether the archiver may end if the archive has this index.
    pub fn is_finished_at(&self, index: u64) -> bool {
        self.last_index().is_some_and(|last| last <= index)
    }

    /// Waits so long, or until the archiver is told to finish.
    pub fn pause(&self, time: Duration) {
        if self.is_finishing() {
            dqlite_wire::pause(time.min(FINISH_PAUSE));
        } else if !time.is_zero() {
            drop(self.finishing.wait_timeout_while(self.state(), time, |state| state.last_index.is_none()));
        }
    }

    fn last_index(&self) -> Option<u64> {
        self.state().last_index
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
