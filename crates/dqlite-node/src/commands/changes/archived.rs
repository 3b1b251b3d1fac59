//! The feed of an archive.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use dqlite_archive::replica::{DatabaseFiles, Replica, Rewind, is_same};
use dqlite_archive::{Archive, Moment, NotKept, Place, Replay, Span, Target, Timeline};
use dqlite_wire::follow::{CommitTime, FollowEvent, Position};

use super::feed::Feed;
use super::state::{Origin, State};
use super::{Consumer, Options, PositionLost};
use crate::files;
use crate::sqlite::with_deep_stack;
use crate::terminal::cancel::until_signal;
use crate::terminal::warn;

const NOT_WRITTEN: &str = "cannot write the local copy";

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
    let start = start.context("expected --since or --after")?;
    if let Some((since, until)) = options.since.zip(options.until) {
        ensure!(since <= until, "--until: expected a time after that of --since");
    }
    let archive = options.access.open(location)?;
    let until_us = options.until;
    let consumer = options.consumer.clone();
    let temporary = tempfile::Builder::new().prefix("dqlite-changes-").tempdir()?;
    let directory = consumer.state.clone().unwrap_or_else(|| temporary.path().to_owned());
    let printed = until_signal(move || {
        let run = Run {
            archive: &archive,
            until_us,
            consumer: &consumer,
            state: State::new(&directory, &consumer),
        };
        with_deep_stack(&|| run.print(start))
    });
    printed.map_err(|error| {
        error.downcast().map_or_else(|other| other, |NotKept(text)| PositionLost(text).into())
    })
}

/// What one run reads and writes.
struct Run<'a> {
    archive: &'a Archive,
    until_us: Option<u64>,
    consumer: &'a Consumer,
    state: State<'a>,
}

impl Run<'_> {
    fn print(&self, start: Start) -> anyhow::Result<()> {
        let start = self.within_archive(start)?;
        let replay = self.replay(start);
        let replica = self.state.open(Origin::Named)?;
        let end = match (replay, self.consumer.after) {
            (Ok(replay), None) => self.print_replay(replay, start, self.state.renew(replica)?),
            (Ok(replay), Some(_)) => self.print_replay(replay, start, replica),
            (Err(error), Some(after))
                if error.is::<NotKept>() && replica.check_rewind(after)? == Rewind::Done =>
            {
                let printed = self.print_from_state(after, replica);
                files::remove(&self.state.scratch())?;
                printed
            }
            (Err(error), _) => Err(error),
        };
        end?.map_or(Ok(()), |end| self.check_not_replaced(end.position.history, self.until_us))
    }

    /// Clamps a start time to the range that the archive covers.
    fn within_archive(&self, start: Start) -> anyhow::Result<Start> {
        let Start::Since(since_us) = start else { return Ok(start) };
        let timelines = || self.archive.default_timelines();
        // Damage may hide commits beyond the known ones.
        if timelines().any(|timeline| !timeline.damage().is_empty()) {
            return Ok(start);
        }
        let oldest =
            timelines().filter_map(|it| it.spans().first()).map(Span::start).min_by_key(|it| it.time_us);
        let newest = timelines().filter_map(end_of).max_by_key(|it| it.time_us);
        if let Some(oldest) = oldest.filter(|oldest| since_us < oldest.time_us) {
            ensure!(
                self.includes(oldest.time_us),
                "--until: expected a time after the oldest moment, which is {oldest}"
            );
            warn(format_args!("--since is before the archive: starting at the oldest moment, {oldest}"));
            return Ok(Start::After(oldest.position));
        }
        let Some(newest) = newest.filter(|newest| since_us > newest.time_us) else { return Ok(start) };
        warn(format_args!("--since is after the archive's last commit, which is of {newest}"));
        Ok(Start::After(newest.position))
    }

    fn includes(&self, time_us: u64) -> bool {
        self.until_us.is_none_or(|until_us| time_us <= until_us)
    }

    fn replay(&self, start: Start) -> anyhow::Result<Replay> {
        let target = match start {
            Start::Since(time_us) => Target::Time(time_us),
            Start::After(position) => {
                // The archive never gets the last commits of a cluster that was lost.
                let mut ends = self.archive.default_timelines().filter_map(end_of).map(|end| end.position);
                if ends.any(|end| end.history == position.history && end.index < position.index) {
                    self.check_not_replaced(position.history, None)?;
                }
                Target::At(Place::Position(position))
            }
        };
        let replay = self.archive.replay(target, Some(self.consumer.database.as_bytes()))?;
        // There is no record of the entry at which the two timelines diverged.
        if let Some(owner) = self.archive.owning_branch(replay.timeline()) {
            bail!(PositionLost(format!(
                "the timeline {:016x} has commits of a copy of the cluster, which continues in {owner:016x}: choose with --timeline",
                replay.timeline()
            )));
        }
        Ok(replay.until(self.until_us.map_or(Target::Newest, Target::Time)))
    }

    /// Fails if another timeline has taken this one's place by that time.
    fn check_not_replaced(&self, timeline: u64, by_us: Option<u64>) -> anyhow::Result<()> {
        let next = self.archive.successor(timeline).and_then(|next| next.spans().first()).map(Span::start);
        match next.filter(|next| by_us.is_none_or(|by_us| next.time_us <= by_us)) {
            Some(next) => bail!(PositionLost(format!(
                "the timeline {timeline:016x} has ended: a restored, recovered or new cluster replaced it at {next}"
            ))),
            None => Ok(()),
        }
    }

    /// Replays from a base before the start, and prints nothing until that start. Returns where the replay has ended.
    fn print_replay(
        &self,
        mut replay: Replay,
        start: Start,
        mut replica: Replica,
    ) -> anyhow::Result<Option<Moment>> {
        let mut first = None;
        let mut has_more = true;
        while has_more {
            has_more = advance(&mut replay, &mut replica)?;
            match replay.moment() {
                Some(moment) if first.is_some() && start.is_before(moment) => break,
                moment => first = moment,
            }
        }
        let first = first.context("the archive has no complete copy")?;
        let position = if let Start::After(position) = start { position } else { first.position };
        let mut feed = self.start_feed(&mut replica, position, Some(first.time_us))?;
        loop {
            if !replica.redo()? {
                if !has_more {
                    return finish(&replay);
                }
                has_more = advance(&mut replay, &mut replica)?;
            }
            if let Some(step) = replica.step() {
                feed.print(step)?;
            }
        }
    }

    /// Resumes from a position that the state directory has but the archive no longer keeps, as happens with an idle
    /// database. Prints the directory's commits first, and needs the archive only for later ones.
    fn print_from_state(&self, after: Position, mut replica: Replica) -> anyhow::Result<Option<Moment>> {
        let (received, mut backlog) = self.state.backlog(replica.position().unwrap_or(after))?;
        let received = received.position();
        let mut feed = self.start_feed(&mut replica, after, None)?;
        loop {
            if !replica.redo()? {
                let Some(event) = backlog.pop(Duration::ZERO)? else { break };
                replica.apply(&event).context(NOT_WRITTEN)?;
            }
            match replica.step() {
                Some(step) if !self.includes(step.time().latest_us) => return Ok(None),
                Some(step) => feed.print(step)?,
                None => {}
            }
        }
        // Replay into a separate copy. The archive's deltas need the exact pages, but the replica's free pages are
        // blanked.
        let mut replay = self.replay(Start::After(received))?;
        let mut pages = DatabaseFiles::open(&self.state.scratch()).context(NOT_WRITTEN)?;
        let mut has_base = false;
        while let Some(event) = replay.next_event(&pages)? {
            pages.apply(&event).context(NOT_WRITTEN)?;
            match event {
                FollowEvent::CopyEnd { .. } => has_base = true,
                _ if !has_base => {}
                // An entry's position is known only at its end, so one that the replica already has is discarded here.
                FollowEvent::EntryEnd { position, .. } if position.index <= received.index => {
                    let text = format!(
                        "the position {received} is from another history: the archive has {position}"
                    );
                    ensure!(
                        position.index < received.index || is_same(position, received),
                        PositionLost(text)
                    );
                    replica.apply(&FollowEvent::Abandoned).context(NOT_WRITTEN)?;
                }
                _ => {
                    replica.apply(&event).context(NOT_WRITTEN)?;
                    if let Some(step) = replica.step() {
                        feed.print(step)?;
                    }
                }
            }
        }
        if replay.moment().is_some_and(|end| end.position.index > received.index) {
            pass_other_databases(&replay, &mut replica)?;
        }
        finish(&replay)
    }

    /// Prints the first commit, with the time of the database's last change unless the archive has a later one.
    fn start_feed(
        &self,
        replica: &mut Replica,
        position: Position,
        time_us: Option<u64>,
    ) -> anyhow::Result<Feed> {
        match replica.rewind_to(position)? {
            Rewind::Done => {}
            Rewind::Ahead => bail!("--until: expected a time after the commit of --after"),
            Rewind::TooOld { .. } | Rewind::Foreign => {
                bail!(PositionLost(format!("the archive does not have the position {position}")));
            }
        }
        let time = replica.time()?.unwrap_or_default();
        let time = CommitTime { latest_us: time_us.unwrap_or(time.latest_us), ..time };
        Feed::start(self.consumer, replica.state(self.consumer.database.as_bytes()), position, time)
    }
}

/// Returns where the replay ended. Fails if the commits' times do not show where `--until` lies.
fn finish(replay: &Replay) -> anyhow::Result<Option<Moment>> {
    let doubts = replay.doubts();
    ensure!(
        doubts.is_empty(),
        "--until: the output may not end at that time: {}. Leave out --until, and stop at a position of your choice",
        doubts.join("; ")
    );
    Ok(replay.moment())
}

fn end_of(timeline: &Timeline) -> Option<Moment> {
    timeline.spans().last().map(Span::end)
}

/// Applies the base or the next entry. Returns whether there may be more.
fn advance(replay: &mut Replay, replica: &mut Replica) -> anyhow::Result<bool> {
    while let Some(event) = replay.next_event(replica.files())? {
        replica.apply(&event).context(NOT_WRITTEN)?;
        if matches!(event, FollowEvent::CopyEnd { .. } | FollowEvent::EntryEnd { .. }) {
            return Ok(true);
        }
    }
    pass_other_databases(replay, replica).map(|()| false)
}

/// Advances the replica to the end of the replay, past entries of other databases, so that the next run does not need
/// those.
fn pass_other_databases(replay: &Replay, replica: &mut Replica) -> anyhow::Result<()> {
    let Some(Moment { position, time_us }) = replay.moment() else { return Ok(()) };
    replica
        .apply(&FollowEvent::Heartbeat { position, now_us: time_us, is_newest: false })
        .context(NOT_WRITTEN)
}
