//! The archiver: follows a cluster and appends to its timeline, until it is stopped.
//!
//! Any number of archivers may share a store: the conditional write of a record is the fence, and one that is overtaken
//! stands by. Safety depends on nothing else.
//!
//! `session` is the time in which this archiver is the one that writes, and `stand_by` the time between. `pipeline` is what
//! the threads of a session share, `upkeep` the thread for audits, retention and `base`. `status` is what outlives a session,
//! and `report` tells it to the nodes.

mod base;
mod pipeline;
mod report;
mod session;
mod stand_by;
mod status;
mod upkeep;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{anyhow, bail};
use dqlite_wire::Cluster;
use dqlite_wire::follow::{CopyReason, FollowError, FollowEvent, FollowOptions, Follower, Position};

pub use self::report::forget_archive;
pub use self::status::Notice;
use self::status::{Activity, Duty, Status};
use crate::log::{self, Log, Overwrites};
use crate::store::Unconditional;
use crate::write::{Appender, EndLost, Overtaken};
use crate::{Encrypt, Store, succession};

/// The least time between two batches of entries. Fewer batches cost the node less.
const PACE: Duration = Duration::from_millis(50);

/// How long a thread waits for an event before it checks whether to stop.
const POLL: Duration = Duration::from_millis(250);

/// How much longer than the interval another archiver may take, before one that stands by takes over.
const TAKEOVER: Duration = Duration::from_secs(4);

/// The time between two attempts after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// Where an archiver runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Host {
    /// A command of its own. It fails if the cluster refuses from the start or the store overwrites.
    Command,
    /// The node with this ID, which is the cluster's only given server. It writes while that node leads, and never gives up.
    Node(u64),
}

#[derive(Clone)]
pub struct ArchiverOptions {
    /// The time within which a commit is stored.
    pub interval: Duration,
    /// How far back every moment stays restorable.
    pub keep_for: Duration,
    pub keys: Option<Arc<dyn Encrypt>>,
    /// Where to keep the page cache, in a file without a name.
    pub cache_directory: PathBuf,
    pub cache_bytes: u64,
}

/// A handle to an archiver's threads.
pub struct Archiver {
    context: Arc<Context>,
    outcome: Receiver<anyhow::Result<()>>,
}

impl Archiver {
    /// Starts the archiver. `log` gets the lines for the operator.
    pub fn start(
        store: Arc<dyn Store>,
        cluster: Cluster,
        options: ArchiverOptions,
        host: Host,
        log: fn(Notice),
    ) -> std::io::Result<Self> {
        let status = Status::new(
            &options,
            getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()))?,
            log,
        );
        let (context, (sender, outcome)) =
            (Arc::new(Context { store, cluster, options, host, status }), channel());
        let shared = Arc::clone(&context);
        std::thread::Builder::new()
            .name("archive-follow".to_owned())
            .spawn(move || sender.send(run(&shared)))?;
        let shared = Arc::clone(&context);
        std::thread::Builder::new().name("archive-report".to_owned()).spawn(move || report::run(&shared))?;
        Ok(Self { context, outcome })
    }

    /// Has the archiver store what it has received, and end.
    pub fn stop(&self) {
        self.context.status.stop();
    }

    /// The outcome, if the archiver ends within `limit`. Without [`Self::stop`], that is an error which time does not cure.
    #[must_use]
    pub fn wait(&self, limit: Duration) -> Option<anyhow::Result<()>> {
        match self.outcome.recv_timeout(limit) {
            Ok(outcome) => Some(outcome),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(anyhow!("the archiver has ended"))),
        }
    }
}

/// What all threads of an archiver use.
struct Context {
    store: Arc<dyn Store>,
    cluster: Cluster,
    options: ArchiverOptions,
    host: Host,
    status: Status,
}

/// The reason why this archiver must not add to the timeline, which only an operator can remove.
#[derive(Debug)]
struct Conflict(String);

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What the archiver does next.
#[derive(Clone, Copy)]
enum Role {
    /// Checks the store, and finds out the cluster's timeline.
    Start,
    Write(u64),
    StandBy(u64),
}

impl Context {
    fn follower(&self, after: Option<Position>) -> Follower {
        let pace = PACE.min(self.options.interval / 10);
        Follower::new(
            self.cluster.clone(),
            FollowOptions { after, databases: Vec::new(), copy_after_gap: true, pace },
        )
    }

    /// The next event, or `None` after a short while. Failures are logged.
    fn poll(&self, follower: &mut Follower) -> Result<Option<FollowEvent>, FollowError> {
        let event = follower.next_event(POLL);
        match &event {
            Ok(None) => {}
            Ok(Some(_)) => self.status.succeed(Activity::Follow),
            Err(FollowError::Unavailable(_)) => {}
            Err(_) if self.host == Host::Command && !self.status.has_followed() => return event,
            Err(_) => self.status.pause(RETRY),
        }
        Ok(event.unwrap_or_else(|error| {
            self.status.fail(Activity::Follow, error);
            None
        }))
    }

    /// Waits for the first change, or for the news that there is none. `None` if the archiver is stopped first.
    fn first_event(&self, follower: &mut Follower) -> Result<Option<FollowEvent>, FollowError> {
        loop {
            let is_last = self.status.is_stopped();
            match self.poll(follower)? {
                // The node may still turn out to lack the next entry.
                Some(FollowEvent::Heartbeat { is_newest: false, .. }) => {}
                None if !is_last => {}
                event => return Ok(event),
            }
        }
    }

    /// Reports a cluster that began empty beside other data, until the operator confirms it.
    fn check_succession(&self, timeline: u64) -> anyhow::Result<()> {
        self.status.note_unconfirmed(succession::check(&self.store, &self.cluster, timeline)?);
        Ok(())
    }

    fn log(&self, timeline: u64) -> Log {
        Log { store: Arc::clone(&self.store), timeline }
    }

    /// A file without a name, for pages. The archiver can do without, at the cost of larger uploads.
    fn temporary_file(&self) -> Option<std::fs::File> {
        let directory = &self.options.cache_directory;
        let warn = |error: &std::io::Error| {
            let place = directory.display();
            self.status
                .warn(format_args!("the archive grows faster without a page cache in {place}: {error}"));
        };
        tempfile::tempfile_in(directory).inspect_err(warn).ok()
    }
}

fn run(context: &Arc<Context>) -> anyhow::Result<()> {
    let (mut role, status) = (Role::Start, &context.status);
    let (place, keep_for) = (context.store.describe(""), crate::time::spell(context.options.keep_for));
    status.inform(format_args!("the archive in {place} keeps every moment for {keep_for}"));
    let mut delay = stand_by::ClaimDelay::default();
    loop {
        let next = match role {
            Role::Start => start(context),
            Role::Write(timeline) => take_turn(context, timeline),
            Role::StandBy(timeline) => {
                stand_by::wait(context, &context.log(timeline), &mut delay).map(|()| Role::Write(timeline))
            }
        };
        role = match (next, role) {
            (Ok(next), _) => next,
            (Err(error), Role::Write(timeline)) if error.is::<Overtaken>() => {
                status.inform("another archiver writes the archive, so this one stands by");
                status.set_duty(Duty::StandingBy);
                // The leader's archiver tries again, and two nodes may take themselves for the leader.
                status.pause(POLL);
                Role::StandBy(timeline)
            }
            (Err(error), _) if status.is_stopped() || error.is::<FollowError>() => return Err(error),
            (Err(error), role) if error.is::<EndLost>() => {
                status.fail(Activity::Repair, error);
                status.pause(POLL);
                role
            }
            (Err(error), _) if lacks_fence(&error) && context.host == Host::Command => {
                return Err(error);
            }
            (Err(error), role) if error.is::<Conflict>() => {
                status.fail(Activity::Resume, error);
                status.pause(RETRY * 10);
                role
            }
            (Err(error), role) => {
                status.fail(Activity::Store, format_args!("{error:#}"));
                status.pause(if lacks_fence(&error) { RETRY * 60 } else { RETRY });
                role
            }
        };
        if status.is_stopped() {
            return Ok(());
        }
    }
}

/// Whether the store has no conditional writes.
fn lacks_fence(error: &anyhow::Error) -> bool {
    error.is::<Overwrites>() || error.is::<Unconditional>()
}

fn start(context: &Context) -> anyhow::Result<Role> {
    log::mark(context.store.as_ref())?;
    context.status.succeed(Activity::Store);
    let first = context.first_event(&mut context.follower(None))?;
    let role = if stand_by::starts_at_once(context) { Role::Write } else { Role::StandBy };
    Ok(first.as_ref().and_then(history_of).map_or(Role::Start, role))
}

/// Continues the timeline, for one session.
fn take_turn(context: &Arc<Context>, timeline: u64) -> anyhow::Result<Role> {
    let (log, status) = (context.log(timeline), &context.status);
    status.set_duty(Duty::Preparing);
    let (appender, damage) = Appender::open(log.clone(), context.options.keys.clone())?;
    if context.options.keys.is_none() && appender.last().is_some_and(|last| last.base.keys != 0) {
        bail!(Conflict("the archive is encrypted: give its recipients, or another location".to_owned()));
    }
    let last = appender.last().map(|last| last.to);
    status.succeed(Activity::Store);
    status.note_end(appender.last());
    let mut follower = context.follower(last.map(|last| last.position));
    let Some(first) = context.first_event(&mut follower)? else { return Ok(Role::Start) };
    if let Some(other) = history_of(&first).filter(|history| *history != timeline) {
        return Ok(Role::Write(other));
    }
    match (&first, last, damage) {
        (FollowEvent::CopyBegin { .. }, ..) if !appender.is_at_end()? => return Ok(Role::Write(timeline)),
        (_, _, Some(damage)) => status.fail(Activity::Repair, damage),
        (FollowEvent::CopyBegin { reason: CopyReason::TooOld, .. }, Some(last), _) => {
            status.warn(format_args!(
                "the archive gets a gap after {last}: no node's log reaches back that far"
            ));
        }
        (FollowEvent::CopyBegin { .. }, Some(last), _) => {
            bail!(Conflict(format!(
                "this cluster never had {last}, so it or the archive's writer runs on a copy of the other's files: \
                 give another location, or a new identity with dqlite-node recover"
            )));
        }
        _ => {}
    }
    status.succeed(Activity::Resume);
    context.check_succession(timeline)?;
    session::run(context, log, appender, (follower, first)).map(Role::Write)
}

/// The history that an event names, which is the timeline that it belongs in.
fn history_of(event: &FollowEvent) -> Option<u64> {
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
