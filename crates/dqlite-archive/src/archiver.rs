//! The archiver: follows a cluster and appends to its timeline, until it is stopped.
//!
//! Any number of archivers may share a store. One that is overtaken stands by: it waits for a commit, and takes over only
//! if the archive has not grown some seconds later. So an idle cluster causes no requests.
//!
//! `session` is the time in which this archiver is the one that writes, `pipeline` what the threads of a session share,
//! `upkeep` the thread for bases and retention, and `status` what outlives a session.

mod pipeline;
mod session;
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

use self::status::{Activity, Status};
pub use self::status::{Health, Notice};
use crate::log::{self, Log, Overwrites};
use crate::write::{Appender, Overtaken};
use crate::{Encrypt, Store};

/// The least time between two batches of entries. Fewer batches cost the node less.
const PACE: Duration = Duration::from_millis(50);

/// How long a thread waits for an event before it checks whether to stop.
const POLL: Duration = Duration::from_millis(250);

/// How much longer than the interval another archiver may take, before one that stands by takes over.
const TAKEOVER: Duration = Duration::from_secs(4);

/// The time between two attempts after a failure.
const RETRY: Duration = Duration::from_secs(1);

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
    /// Whether to fail if the cluster refuses from the start or the store overwrites, instead of trying again.
    pub fails_if_refused: bool,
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
        log: fn(Notice),
    ) -> std::io::Result<Self> {
        let status = Status::new(options.interval, log);
        let (context, (sender, outcome)) = (Arc::new(Context { store, cluster, options, status }), channel());
        let shared = Arc::clone(&context);
        std::thread::Builder::new()
            .name("archive-follow".to_owned())
            .spawn(move || sender.send(run(&shared)))?;
        Ok(Self { context, outcome })
    }

    /// A function that tells how current the archive is, for any thread.
    pub fn health(&self) -> impl Fn() -> Health + Send + use<> {
        let context = Arc::clone(&self.context);
        move || context.status.health()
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
            Err(_) if self.options.fails_if_refused && !self.status.has_followed() => return event,
            Err(_) => self.status.pause(RETRY),
        }
        Ok(event.unwrap_or_else(|error| {
            self.status.fail(Activity::Follow, error);
            None
        }))
    }

    /// Waits for the first event that is no heartbeat of this timeline. `None` if the archiver is stopped first.
    fn first_change(
        &self,
        follower: &mut Follower,
        timeline: Option<u64>,
    ) -> Result<Option<FollowEvent>, FollowError> {
        loop {
            let is_last = self.status.is_stopped();
            match self.poll(follower)? {
                Some(FollowEvent::Heartbeat { position, now_us, is_newest })
                    if Some(position.history) == timeline =>
                {
                    self.status.note_complete(if is_newest { now_us } else { 0 });
                    if is_last && is_newest {
                        return Ok(None);
                    }
                }
                None if !is_last => {}
                event => return Ok(event),
            }
        }
    }
}

fn run(context: &Arc<Context>) -> anyhow::Result<()> {
    let (mut role, status) = (Role::Start, &context.status);
    loop {
        let next = match role {
            Role::Start => start(context),
            Role::Write(timeline) => take_turn(context, timeline, false),
            Role::StandBy(timeline) => take_turn(context, timeline, true),
        };
        role = match (next, role) {
            (Ok(next), _) => next,
            (Err(error), Role::Write(timeline)) if error.is::<Overtaken>() => {
                status.inform("another archiver writes the archive, so this one stands by");
                Role::StandBy(timeline)
            }
            (Err(error), _) if status.is_stopped() || error.is::<FollowError>() => return Err(error),
            (Err(error), _) if error.is::<Overwrites>() && context.options.fails_if_refused => {
                return Err(error);
            }
            (Err(error), role) if error.is::<Conflict>() => {
                status.fail(Activity::Resume, error);
                status.pause(RETRY * 10);
                role
            }
            (Err(error), role) => {
                status.fail(Activity::Store, format_args!("{error:#}"));
                status.pause(if error.is::<Overwrites>() { RETRY * 60 } else { RETRY });
                role
            }
        };
        if status.is_stopped() {
            return Ok(());
        }
    }
}

fn start(context: &Context) -> anyhow::Result<Role> {
    log::mark(context.store.as_ref())?;
    context.status.succeed(Activity::Store);
    let first = context.first_change(&mut context.follower(None), None)?;
    Ok(first.as_ref().and_then(history_of).map_or(Role::Start, Role::Write))
}

/// Waits for what the archive lacks. Then it writes, or sees whether another archiver does.
fn take_turn(context: &Arc<Context>, timeline: u64, is_standing_by: bool) -> anyhow::Result<Role> {
    let (log, status) = (Log { store: Arc::clone(&context.store), timeline }, &context.status);
    let (appender, damage) = Appender::open(log.clone(), context.options.keys.clone())?;
    if context.options.keys.is_none() && appender.last().is_some_and(|last| last.base.keys != 0) {
        bail!(Conflict("the archive is encrypted: give its recipients, or another location".to_owned()));
    }
    let last = appender.last().map(|last| last.to);
    status.succeed(Activity::Store);
    status.note_stored(last);
    let mut follower = context.follower(last.map(|last| last.position));
    let Some(first) = context.first_change(&mut follower, Some(timeline))? else { return Ok(Role::Start) };
    if let Some(other) = history_of(&first).filter(|history| *history != timeline) {
        return Ok(Role::Write(other));
    }
    if is_standing_by {
        drop(follower);
        status.pause(context.options.interval + TAKEOVER);
        return Ok(if appender.is_at_end()? { Role::Write(timeline) } else { Role::StandBy(timeline) });
    }
    match (&first, last, damage) {
        (FollowEvent::CopyBegin { .. }, ..) if !appender.is_at_end()? => return Ok(Role::Write(timeline)),
        (_, _, Some(damage)) => status.warn(format_args!("{damage}: the archive goes on with a new copy")),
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
