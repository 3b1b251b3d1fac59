//! The feed of a running cluster.

use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dqlite_archive::replica::{Replica, Rewind};
use dqlite_os::threads::Builder;
use dqlite_wire::Cluster;
use dqlite_wire::follow::{FollowError, FollowEvent, FollowOptions, Follower, Position};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::backlog::{Reader, Writer};
use super::feed::Feed;
use super::state::{Origin, State};
use super::{Consumer, OutputFailed, PositionLost};
use crate::connect;
use crate::terminal::{print_error, warn};

/// The least time between two batches of commits. A node then sends few messages under load.
const PACE: Duration = Duration::from_millis(2);

/// How soon an idle feed notices that the consumer has gone.
const IDLE_CHECK: Duration = Duration::from_millis(500);

/// How long no server may be reachable before a warning. An election takes less.
const OUTAGE_WARNING: Duration = Duration::from_secs(5);

/// Prints commits until an error, or until the consumer has gone.
pub fn print(cluster: &connect::Options, consumer: &Consumer) -> anyhow::Result<()> {
    let state = State::new(consumer.state.as_deref().context("expected --state")?, consumer);
    let source = Source { servers: cluster.cluster()?, patience: cluster.patience(), consumer, state };
    let origin = match consumer.after {
        Some(_) => Origin::Replica,
        None if consumer.initial || consumer.from_now => Origin::Named,
        None => Origin::Default,
    };
    let mut replica = state.open(origin)?;
    let (mut replica, mut backlog) = match consumer.after {
        Some(position) => {
            let mut backlog = source.resume(&replica)?;
            seek(&mut replica, position, &mut backlog, source.patience)
                .with_context(|| format!("--after {position}"))?;
            (replica, backlog)
        }
        None => source.reach_present(replica)?,
    };
    let in_state = || state.name();
    let position = consumer.after.or(replica.position()).context("expected a complete copy")?;
    let time = replica.time().with_context(in_state)?.unwrap_or_default();
    let mut feed = Feed::start(consumer, replica.state(consumer.database.as_bytes()), position, time)?;
    loop {
        // First replay the commits that an earlier run applied but the consumer has not processed.
        if !replica.redo().with_context(in_state)? {
            let Some(event) = next(&mut backlog)? else { continue };
            replica.apply(&event).with_context(in_state)?;
        }
        if let Some(step) = replica.step() {
            feed.print(step)?;
        }
    }
}

/// Brings the replica to a position: back through its journal, or forward if the directory is older than the consumer.
fn seek(
    replica: &mut Replica,
    position: Position,
    backlog: &mut Reader,
    patience: Duration,
) -> anyhow::Result<()> {
    let mut caught_up = None;
    let reason = loop {
        match replica.rewind_to(position)? {
            Rewind::Done => return Ok(()),
            Rewind::TooOld { oldest } => {
                break format!("the position is too old: the local copy reaches back to {oldest}");
            }
            Rewind::Foreign => {
                break "the position is from another cluster, or from before a restore or recovery"
                    .to_owned();
            }
            Rewind::Ahead => {}
        }
        // The server may be a follower that lags.
        if let Some(newest) = backlog.newest().filter(|newest| Some(*newest) == replica.position())
            && caught_up.get_or_insert_with(Instant::now).elapsed() >= patience
        {
            break format!("the position is from another history: the cluster has only come to {newest}");
        }
        if let Some(event) = next(backlog)? {
            replica.apply(&event)?;
        }
    };
    bail!(PositionLost(reason))
}

/// The cluster, and the directory that its events go to.
struct Source<'a> {
    servers: Cluster,
    patience: Duration,
    consumer: &'a Consumer,
    state: State<'a>,
}

impl Source<'_> {
    /// Follows from where the replica's backlog ends.
    fn resume(&self, replica: &Replica) -> anyhow::Result<Reader> {
        let no_copy =
            || PositionLost(format!("{} has no copy of the database to resume from", self.state.name()));
        let (writer, reader) = self.state.backlog(replica.position().ok_or_else(no_copy)?)?;
        start_receiver(self.follower(Some(writer.position())), Some(self.patience), writer)?;
        Ok(reader)
    }

    /// Brings the replica to the cluster's current state. An existing replica catches up if it can, so that its journal
    /// has the skipped commits for a later `--after`. `--initial` always fetches a new copy: consumers use it to repair
    /// themselves, so it must not rely on an earlier run.
    fn reach_present(&self, mut replica: Replica) -> anyhow::Result<(Replica, Reader)> {
        if !self.consumer.initial {
            match self.catch_up(&mut replica) {
                Err(error) if error.is::<PositionLost>() => {}
                caught_up => return Ok((replica, caught_up?)),
            }
        }
        // A copy bypasses the backlog, because the node sends it at the client's pace.
        let mut follower = self.follower(None);
        let mut event = receive(&mut follower, Some(self.patience))?;
        let mut replica = self.state.renew(replica)?;
        loop {
            replica.apply(&event).with_context(|| self.state.name())?;
            if let FollowEvent::CopyEnd { position, .. } = event {
                let (writer, reader) = self.state.backlog(position)?;
                start_receiver(follower, None, writer)?;
                return Ok((replica, reader));
            }
            event = receive(&mut follower, None)?;
        }
    }

    fn catch_up(&self, replica: &mut Replica) -> anyhow::Result<Reader> {
        let mut backlog = self.resume(replica)?;
        let mut present = None;
        loop {
            if let Some(event) = next(&mut backlog)? {
                replica.apply(&event).with_context(|| self.state.name())?;
            }
            present = present.or(backlog.newest());
            if replica.is_complete()
                && present.zip(replica.position()).is_some_and(|(to, at)| at.index >= to.index)
            {
                return Ok(backlog);
            }
        }
    }

    fn follower(&self, after: Option<Position>) -> Follower {
        let databases = vec![self.consumer.database.clone().into_bytes()];
        Follower::new(
            self.servers.clone(),
            FollowOptions { after, databases, copy_after_gap: false, pace: PACE },
        )
    }
}

/// Starts the thread that fills the backlog. It ends with an error, or with the process.
fn start_receiver(
    mut follower: Follower,
    mut patience: Option<Duration>,
    mut backlog: Writer,
) -> io::Result<()> {
    let fill = move || loop {
        let event = receive(&mut follower, patience.take());
        let stored =
            event.and_then(|event| backlog.push(&event).context("cannot write the buffer in --state"));
        if let Err(error) = stored {
            return backlog.fail(error);
        }
    };
    Builder::named("follow").spawn(fill).map(drop)
}

/// The next event of the backlog, or `None` after a short while.
fn next(backlog: &mut Reader) -> anyhow::Result<Option<FollowEvent>> {
    let event = backlog.pop(IDLE_CHECK)?;
    if matches!(event, None | Some(FollowEvent::Heartbeat { .. })) {
        check_consumer()?;
    }
    Ok(event)
}

/// Waits for the next event. An outage is an error once it outlasts `patience`. Callers set that only for the first
/// event, when the addresses may be wrong. Later outages are retried indefinitely.
fn receive(follower: &mut Follower, patience: Option<Duration>) -> anyhow::Result<FollowEvent> {
    let began = Instant::now();
    let mut has_warned = false;
    let mut outage_began = None;
    loop {
        match follower.next_event(IDLE_CHECK) {
            Ok(None) => {}
            Ok(Some(event)) => {
                if has_warned {
                    print_error(format_args!(
                        "dqlite-node: following {}",
                        follower.server().unwrap_or_default()
                    ));
                }
                return Ok(event);
            }
            Err(error @ FollowError::Unavailable(_)) => match patience {
                Some(patience) if began.elapsed() >= patience => bail!(error),
                None if !has_warned
                    && outage_began.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_WARNING =>
                {
                    warn(format_args!("{error}; still trying"));
                    has_warned = true;
                }
                _ => {}
            },
            Err(FollowError::TooOld(text) | FollowError::OtherHistory(text)) => bail!(PositionLost(text)),
            Err(error @ (FollowError::Unsupported | FollowError::Refused(_))) => return Err(anyhow!(error)),
        }
        check_consumer()?;
    }
}

/// Fails once the consumer has closed the output. Otherwise the feed of an idle database would keep its directory
/// locked forever.
fn check_consumer() -> Result<(), OutputFailed> {
    if is_output_closed().unwrap_or(false) {
        Err(OutputFailed(io::ErrorKind::BrokenPipe.into()))
    } else {
        Ok(())
    }
}

/// Whether the standard output is a pipe, socket or terminal without a reader. A file gives an error.
fn is_output_closed() -> io::Result<bool> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(1);
    poll.registry().register(&mut SourceFd(&io::stdout().as_raw_fd()), Token(0), Interest::WRITABLE)?;
    poll.poll(&mut events, Some(Duration::ZERO))?;
    Ok(events.iter().any(|event| event.is_write_closed() || event.is_error()))
}
