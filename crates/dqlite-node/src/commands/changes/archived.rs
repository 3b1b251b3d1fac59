//! The feed of an archive.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use dqlite_archive::{Archive, Moment, NotKept, Place, Replay, Target};
use dqlite_replica::{Replica, Rewind};
use dqlite_wire::follow::{FollowEvent, Position};

use super::feed::Feed;
use super::{Consumer, Options, PositionLost, state};
use crate::sqlite::with_deep_stack;
use crate::terminal::cancel::until_signal;

/// Where the output begins.
#[derive(Clone, Copy)]
enum Start {
    /// In microseconds since 1970.
    Since(u64),
    After(Position),
}

impl Start {
    fn is_before(self, moment: Moment) -> bool {
        match self {
            Self::Since(time_us) => time_us < moment.time_us,
            Self::After(position) => position.index < moment.position.index,
        }
    }
}

/// Prints the commits from `--since` or `--after` up to `--until`.
pub fn print(options: &Options, location: &str) -> anyhow::Result<()> {
    let start = options.since.map(Start::Since).or(options.consumer.after.map(Start::After));
    let start = start.context("--since or --after expected")?;
    if let Some((since, until)) = options.since.zip(options.until) {
        ensure!(since <= until, "--until: a time after that of --since expected");
    }
    let (archive, until) =
        (options.access.open(location)?, options.until.map_or(Target::Newest, Target::Time));
    let (consumer, temporary) =
        (options.consumer.clone(), tempfile::Builder::new().prefix("dqlite-changes-").tempdir()?);
    let directory = consumer.state.clone().unwrap_or_else(|| temporary.path().to_owned());
    until_signal(move || with_deep_stack(&|| replay(&archive, (start, until), &consumer, &directory)))
}

/// Replays from a base before the start, and prints nothing until that start.
fn replay(
    archive: &Archive,
    (start, until): (Start, Target),
    consumer: &Consumer,
    directory: &Path,
) -> anyhow::Result<()> {
    let name = consumer.database.as_bytes();
    let target = match start {
        Start::Since(time_us) => Target::Time(time_us),
        Start::After(position) => Target::At(Place::Position(position)),
    };
    let replay = archive.replay(target, Some(name)).map_err(|error| match (start, error.downcast_ref()) {
        (Start::After(_), Some(NotKept(text))) => PositionLost(text.clone()).into(),
        _ => error,
    });
    let mut replay = replay?.until(until);
    let mut replica = state::open(directory, consumer, false)?;
    let (mut first, mut has_more) = (None, true);
    while has_more {
        has_more = advance(&mut replay, &mut replica)?;
        match replay.moment() {
            Some(moment) if first.is_some() && start.is_before(moment) => break,
            moment => first = moment,
        }
    }
    let first = first.context("the archive has no complete copy")?;
    let position = if let Start::After(position) = start { position } else { first.position };
    match replica.rewind_to(position)? {
        Rewind::Done => {}
        Rewind::Ahead => bail!("--until: a time after the commit of --after expected"),
        Rewind::TooOld { .. } | Rewind::Foreign => {
            bail!(PositionLost(format!("the archive does not have the position {position}")));
        }
    }
    let mut feed = Feed::start(consumer, replica.state(name), position, first.time_us)?;
    loop {
        if !replica.redo()? {
            if !has_more {
                return Ok(());
            }
            has_more = advance(&mut replay, &mut replica)?;
        }
        if let Some(step) = replica.step() {
            feed.print(step)?;
        }
    }
}

/// Applies the base or the next entry. Returns whether there may be more.
///
/// At the end the replica moves past the entries of other databases. A live feed that takes over the directory then asks
/// the cluster for no older entries than it must.
fn advance(replay: &mut Replay, replica: &mut Replica) -> anyhow::Result<bool> {
    let failed = "cannot write the local copy";
    while let Some(event) = replay.next_event(replica.files())? {
        replica.apply(&event).context(failed)?;
        if matches!(event, FollowEvent::CopyEnd { .. } | FollowEvent::EntryEnd { .. }) {
            return Ok(true);
        }
    }
    if let Some(Moment { position, time_us }) = replay.moment() {
        replica
            .apply(&FollowEvent::Heartbeat { position, now_us: time_us, is_newest: false })
            .context(failed)?;
    }
    Ok(false)
}
