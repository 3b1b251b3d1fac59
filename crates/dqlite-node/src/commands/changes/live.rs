//! The feed of a running cluster.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use dqlite_replica::{Replica, Rewind};
use dqlite_wire::follow::{FollowError, FollowEvent, FollowOptions, Follower, Position};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::backlog::{Backlog, LIMITS, Received};
use super::feed::Feed;
use super::{Consumer, OutputFailed, PositionLost, state};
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
    let directory = consumer.state.as_deref().context("--state expected")?;
    let (servers, patience) = (cluster.cluster()?, cluster.patience());
    let mut replica = state::open(directory, consumer, consumer.after.is_some())?;
    let no_copy = || {
        PositionLost(format!("--state {} has no copy of the database to resume from", directory.display()))
    };
    let after = consumer.after.map(|_| replica.position().ok_or_else(no_copy)).transpose()?;
    let databases = vec![consumer.database.clone().into_bytes()];
    let follower =
        Follower::new(servers, FollowOptions { after, databases, copy_after_gap: false, pace: PACE });
    let source = Source::start(follower, patience, Backlog::new(tempfile::tempfile_in(directory)?, LIMITS))?;
    let in_state = || format!("--state {}", directory.display());

    let (position, time_us) = match consumer.after {
        Some(position) => {
            seek(&mut replica, position, &source, patience).with_context(|| format!("--after {position}"))?;
            (position, replica.time().with_context(in_state)?.map_or(0, |time| time.latest_us))
        }
        None => loop {
            let event = source.next()?;
            replica.apply(&event).with_context(in_state)?;
            if let FollowEvent::CopyEnd { position, time } = event {
                break (position, time.latest_us);
            }
        },
    };
    let mut feed = Feed::start(consumer, replica.state(consumer.database.as_bytes()), position, time_us)?;
    loop {
        // First come the commits that an earlier run has received, and the consumer has not finished.
        if !replica.redo().with_context(in_state)? {
            replica.apply(&source.next()?).with_context(in_state)?;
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
    source: &Source,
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
        let event = source.next()?;
        // The server may be a follower that lags.
        if let FollowEvent::Heartbeat { position: newest, is_newest: true, .. } = event
            && newest.index < position.index
            && caught_up.get_or_insert_with(Instant::now).elapsed() >= patience
        {
            break format!("the position is from another history: the cluster has only come to {newest}");
        }
        replica.apply(&event)?;
    };
    bail!(PositionLost(reason))
}

/// The events of a thread that follows the cluster. That thread ends with the process.
struct Source(Arc<Backlog>);

impl Source {
    fn start(mut follower: Follower, patience: Duration, backlog: Backlog) -> io::Result<Self> {
        let backlog = Arc::new(backlog);
        let shared = Arc::clone(&backlog);
        std::thread::Builder::new().name("follow".to_owned()).spawn(move || {
            let mut patience = Some(patience);
            loop {
                let event = receive(&mut follower, patience.take());
                let is_last = event.is_err();
                shared.push(event);
                if is_last {
                    return;
                }
            }
        })?;
        Ok(Self(backlog))
    }

    /// Fails once the consumer has gone. Otherwise the feed of an idle database would hold its directory for ever.
    fn next(&self) -> anyhow::Result<FollowEvent> {
        loop {
            let event = self.0.pop(IDLE_CHECK)?;
            if matches!(event, None | Some(FollowEvent::Heartbeat { .. }))
                && is_output_closed().unwrap_or(false)
            {
                bail!(OutputFailed(io::ErrorKind::BrokenPipe.into()));
            }
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }
}

/// The next event. An outage is an error only with `patience`, which the first event has: the addresses may be wrong.
fn receive(follower: &mut Follower, patience: Option<Duration>) -> Received {
    let (began, mut has_warned) = (Instant::now(), false);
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
    }
}

/// Whether the standard output is a pipe, socket or terminal without a reader. A file gives an error.
fn is_output_closed() -> io::Result<bool> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1));
    poll.registry().register(&mut SourceFd(&io::stdout().as_raw_fd()), Token(0), Interest::WRITABLE)?;
    poll.poll(&mut events, Some(Duration::ZERO))?;
    Ok(events.iter().any(|event| event.is_write_closed() || event.is_error()))
}
