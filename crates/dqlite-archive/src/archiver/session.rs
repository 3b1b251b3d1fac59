//! A session: one unbroken stream of entries that this archiver stores. A slow store does not hold up the stream.

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use anyhow::anyhow;
use dqlite_wire::follow::{FollowEvent, Follower};

use super::pipeline::Pipeline;
use super::status::{Activity, Duty};
use super::{Context, POLL, RETRY, history_of, upkeep};
use crate::log::Log;
use crate::write::{Appender, Batcher, Chunk, EndLost, Overtaken, PageCache};

/// Stores the stream, of which the first event has come. Returns the timeline of the next session.
pub fn run(
    context: &Arc<Context>,
    log: Log,
    appender: Appender,
    (mut follower, first): (Follower, FollowEvent),
) -> anyhow::Result<u64> {
    let cache = context.temporary_file().map(|file| PageCache::new(file, context.options.cache_bytes));
    let continued = appender.last().filter(|_| !matches!(first, FollowEvent::CopyBegin { .. }));
    let batcher = Batcher::new(cache.unwrap_or_default(), continued.map_or(0, |last| last.to.time_us));
    let (timeline, pipeline) = (log.timeline, Arc::new(Pipeline::new(batcher, continued)));
    context.status.set_duty(if continued.is_some() { Duty::Writing } else { Duty::Copying });
    pipeline.push(&first);
    thread::scope(|scope| {
        let storing = thread::Builder::new().name("archive-store".to_owned()).spawn_scoped(scope, || {
            let _closing = Closing(&pipeline);
            store(context, &log, appender, &pipeline)
        })?;
        let closing = Closing(&pipeline);
        // It is not joined: it may be in the middle of a long deletion, which is safe at any time.
        let shared = (Arc::clone(context), log.clone(), Arc::clone(&pipeline));
        thread::Builder::new()
            .name("archive-upkeep".to_owned())
            .spawn(move || upkeep::run(&shared.0, &shared.1, &shared.2))?;
        let next = receive(context, timeline, &mut follower, &pipeline);
        drop((closing, follower));
        storing.join().map_err(|_| anyhow!("the thread that stores has failed"))?.and(next)
    })
}

/// Ends the session when a thread leaves it, for whatever reason.
struct Closing<'a>(&'a Pipeline);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Passes events on until the stream breaks or the session ends. Returns the timeline that the cluster has then.
fn receive(
    context: &Context,
    timeline: u64,
    follower: &mut Follower,
    pipeline: &Pipeline,
) -> anyhow::Result<u64> {
    // What was committed just before a stop is still on its way.
    let mut stopped: Option<Instant> = None;
    while !pipeline.is_closed() && stopped.is_none_or(|since| since.elapsed() < POLL) {
        stopped = stopped.or_else(|| context.status.is_stopped().then(Instant::now));
        let Some(event) = context.poll(follower)? else { continue };
        match (history_of(&event), &event) {
            (Some(other), _) if other != timeline => return Ok(other),
            (_, FollowEvent::CopyBegin { .. } | FollowEvent::Abandoned) => break,
            (_, FollowEvent::Heartbeat { is_newest: true, .. }) if pipeline.is_stored() => {
                context.status.note_complete();
            }
            _ => {}
        }
        pipeline.push(&event);
    }
    // The next session has a new follower, which would ask for the same copy at once.
    if let Some(server) = follower.damaged_server() {
        context.status.fail(Activity::Follow, format_args!("{server} cannot read a page from its disk"));
        context.status.pause(RETRY * 10);
    }
    Ok(timeline)
}

/// Stores all chunks, however long the store is down.
fn store(context: &Context, log: &Log, mut appender: Appender, pipeline: &Pipeline) -> anyhow::Result<()> {
    let (options, status) = (&context.options, &context.status);
    let (mut due, mut checked, mut is_first) = (Instant::now(), None::<Instant>, true);
    while let Some((chunk, keep_from)) = pipeline.take(due) {
        // The rest of the interval is for the way here and to the store.
        due = Instant::now() + options.interval * 4 / 5;
        appender.keep_from(keep_from);
        let mut attempt = || {
            // Before each record, unless they follow each other without a pause.
            if checked.is_none_or(|checked| checked.elapsed() >= options.interval.min(RETRY) / 2) {
                appender.check_end()?;
                checked = Some(Instant::now());
            }
            appender.write(&chunk)
        };
        while let Err(error) = attempt() {
            if error.is::<Overtaken>() || error.is::<EndLost>() || status.is_stopped() {
                return Err(error);
            }
            status.fail(Activity::Store, format_args!("{error:#}"));
            status.pause(RETRY);
        }
        status.succeed(Activity::Store);
        let record = appender.last().filter(|_| !matches!(chunk, Chunk::Part(_)));
        if let Some(record) = record {
            status.note_stored(record);
            if std::mem::take(&mut is_first) {
                let place = log.store.describe("");
                status.inform(format_args!("archiving to {place}, which has reached {}", record.to));
            }
        }
        pipeline.note_stored(record);
    }
    appender.discard_parts();
    Ok(())
}
