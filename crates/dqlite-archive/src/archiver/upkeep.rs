//! Bases and retention, on a thread of their own so that commits are stored meanwhile. Only a new record causes work.

use std::time::Duration;

use anyhow::{bail, ensure};
use dqlite_wire::follow::FollowEvent;

use super::pipeline::Pipeline;
use super::status::{Activity, microseconds, now_us};
use super::{Context, POLL};
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::write::{Batcher, Chunk, Retention, Upload, UploadedBase, is_base_due};

/// The time between two attempts. A base is expensive, and the archive is whole without it.
const RETRY: Duration = Duration::from_secs(30);

pub fn run(context: &Context, log: &Log, pipeline: &Pipeline) {
    let (mut retention, mut next) = (None, 0);
    while let Some(last) = pipeline.wait_for_record(|last| last.number >= next) {
        next = last.number + 1;
        match keep_up(context, log, pipeline, &mut retention, &last) {
            Ok(()) => context.status.succeed(Activity::Upkeep),
            Err(_) if pipeline.is_closed() => {}
            Err(error) => {
                context.status.fail(Activity::Upkeep, format_args!("{error:#}"));
                pipeline.pause(RETRY.min(context.options.keep_for));
            }
        }
    }
}

fn keep_up(
    context: &Context,
    log: &Log,
    pipeline: &Pipeline,
    retention: &mut Option<Retention>,
    last: &RecordHeader,
) -> anyhow::Result<()> {
    let (options, keep_us) = (&context.options, microseconds(context.options.keep_for));
    let retention = match retention {
        Some(retention) => retention,
        None => retention.insert(Retention::load(log.clone())?),
    };
    // One clock that is ahead must not make anything expire.
    pipeline.keep_from(retention.keep_from(last, now_us().min(last.to.time_us).saturating_sub(keep_us)));
    // Bases go on if the store allows no deletion.
    let swept = retention.sweep(last);
    if is_base_due(last, keep_us, options.keys.as_ref().map_or(0, |keys| keys.fingerprint())) {
        let (begun, least_index) = pipeline.begin_base();
        let mut upload = Upload::new(begun)?;
        let base =
            copy(context, log, pipeline, &mut upload, least_index).inspect_err(|_| upload.discard(log))?;
        pipeline.push_base(base);
        // Until then a sweep would take the parts for abandoned.
        pipeline.wait_for_record(|newest| newest.base.number >= begun);
    }
    swept
}

/// Uploads a new copy of the cluster.
fn copy(
    context: &Context,
    log: &Log,
    pipeline: &Pipeline,
    upload: &mut Upload,
    least_index: u64,
) -> anyhow::Result<UploadedBase> {
    let (mut follower, mut batcher) = (context.follower(None), Batcher::default());
    loop {
        ensure!(!pipeline.is_closed(), "the session has ended");
        match follower.next_event(POLL)? {
            Some(FollowEvent::Abandoned) => bail!("the connection broke during a copy"),
            Some(event) => batcher.handle_event(&event),
            None => {}
        }
        while let Some(chunk) = batcher.poll_chunk() {
            match chunk {
                Chunk::Part(payload) => upload.add_part(log, context.options.keys.as_deref(), &payload)?,
                Chunk::Copy(payload, moment)
                    if moment.position.history == log.timeline && moment.position.index >= least_index =>
                {
                    return Ok(UploadedBase { upload: *upload, payload, moment });
                }
                _ => bail!("the node that sent a copy lags behind the archive"),
            }
        }
    }
}
