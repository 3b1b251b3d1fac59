//! The threads of an archiver. They repeat the steps of the other modules, and decide nothing.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use dqlite_os::platform::mark_background_thread;
use dqlite_os::threads::Builder;
use dqlite_wire::Cluster;

use super::context::Context;
use super::driver::{Driver, DriverStep};
use super::live::Live;
use super::pipeline::Pipeline;
use super::reader::SourceCheck;
use super::session::{SessionEnd, StoreStep, WriterSession};
use super::{ArchiverOptions, RunsIn, report};
use crate::decisions::RETRY;
use crate::decisions::resume::ArchiverFault;
use crate::{Notice, Store};

/// A handle to an archiver's threads.
pub struct Archiver {
    context: Arc<Context>,
    outcome: Receiver<Result<(), ArchiverFault>>,
}

impl Archiver {
    /// Starts the archiver. `log` gets the lines for the operator.
    pub fn start(
        store: Arc<dyn Store>,
        cluster: Cluster,
        options: ArchiverOptions,
        host: RunsIn,
        log: fn(Notice),
    ) -> io::Result<Self> {
        let writer = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let name = match host {
            RunsIn::Node(_) => format!("node {}", cluster.servers().concat()),
            RunsIn::Command => format!("archiver process {}", std::process::id()),
        };
        let world = Box::new(Live::new(cluster.clone(), &options, log));
        let context = Arc::new(Context::new(store, world, options, (host, name), writer));
        let shared = Arc::clone(&context);
        let nodes = cluster.clone();
        let (sender, outcome) = channel();
        Builder::named("archive-follow").spawn(move || {
            mark_background_thread();
            let outcome = run(&shared);
            if outcome.is_ok() {
                shared.note_all_stored(true);
                report::introduce(&shared, &nodes);
            }
            sender.send(outcome)
        })?;
        let shared = Arc::clone(&context);
        Builder::named("archive-report").spawn(move || report::run(&shared, &cluster))?;
        Ok(Self { context, outcome })
    }

    /// Stops the archiver. Succeeds once the store has all entries up to `index`, whichever archiver wrote them.
    pub fn finish(&self, index: u64, limit: Duration) -> anyhow::Result<()> {
        let begun = Instant::now();
        self.context.finish(index, limit);
        // Ask now, because the node may stop before the wait ends.
        let is_unchanged = self.context.is_unchanged_at(index);
        let outcome = self.wait(limit.saturating_sub(begun.elapsed()));
        let outcome = outcome.unwrap_or_else(|| match self.context.health(|it| it.obstacle()) {
            _ if self.context.is_all_stored() => Ok(self.context.verdict()?),
            Some(obstacle) => Err(anyhow!(obstacle)),
            None => Err(anyhow!("no answer in {} s", limit.as_secs())),
        });
        if is_unchanged { Ok(()) } else { outcome }
    }

    /// Whether the archive has been found to continue the cluster's log, or has received a whole copy.
    pub fn has_begun(&self) -> bool {
        self.context.health(|it| it.has_begun())
    }

    /// Whether the cluster has had no leader since the start. Its nodes then do not know which entries are committed.
    pub fn has_had_no_leader(&self) -> bool {
        self.context.has_had_no_leader()
    }

    /// Returns the outcome if the archiver ends within `limit`. Unless [`Self::finish`] was called, that is a
    /// permanent error.
    pub fn wait(&self, limit: Duration) -> Option<anyhow::Result<()>> {
        match self.outcome.recv_timeout(limit) {
            Ok(outcome) => Some(outcome.map_err(Into::into)),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(anyhow!("the archiver has ended"))),
        }
    }
}

fn run(context: &Arc<Context>) -> Result<(), ArchiverFault> {
    let mut driver = Driver::new(Arc::clone(context));
    let mut step = driver.step();
    loop {
        step = match step {
            DriverStep::Wait(time) => {
                context.pause(time);
                driver.step()
            }
            DriverStep::Check(check) => {
                start_check(context, *check);
                driver.step()
            }
            DriverStep::Run(session) => driver.end_session(run_session(context, *session)),
            DriverStep::End(outcome) => return outcome,
        };
    }
}

/// Runs the check on a thread that is never joined, so its requests cannot delay a commit or a stop.
fn start_check(context: &Arc<Context>, mut check: SourceCheck) {
    let shared = Arc::clone(context);
    let run = move || {
        mark_background_thread();
        while let Some(pause) = check.step() {
            shared.pause(pause);
        }
    };
    // If the spawn fails, the check is dropped. That ends the reader, and the cluster gets a timeline of its own.
    if let Err(error) = Builder::named("archive-upkeep").spawn(run) {
        context.warn(format_args!("the restored timeline cannot be checked: {error}"));
    }
}

/// Runs a session on three threads, so that a slow store does not block the stream, and upkeep blocks neither.
fn run_session(context: &Context, session: WriterSession) -> Result<SessionEnd, ArchiverFault> {
    let WriterSession { pipeline, mut receiver, mut uploader, mut upkeep } = session;
    let store = || {
        mark_background_thread();
        let _closing = CloseOnDrop(&pipeline);
        loop {
            match uploader.step()? {
                StoreStep::Stored => {}
                StoreStep::Idle(due_in) => pipeline.wait_for_chunk(due_in),
                StoreStep::Failed => context.pause(RETRY),
                StoreStep::Done => return Ok(()),
            }
        }
    };

    let shared = Arc::clone(&pipeline);
    let keep_up = move || {
        mark_background_thread();
        loop {
            // Read before the step, or a record that is stored during it would not end the wait.
            let known = (shared.last(), shared.stage());
            let Some(pause) = upkeep.step() else { return };
            shared.wait_for_change(known, pause);
        }
    };

    thread::scope(|scope| {
        let closing = CloseOnDrop(&pipeline);
        let named = |name: &str| Builder::named(name);
        let storing = named("archive-store").spawn_scoped(scope, store).map_err(anyhow::Error::from)?;
        // This thread is not joined: it may be in the middle of a long deletion, which is safe at any time.
        named("archive-upkeep").spawn(keep_up).map_err(anyhow::Error::from)?;
        let end = loop {
            pipeline.wait_for_space();
            if let Some(end) = receiver.step().transpose() {
                break end;
            }
        };

        // Close first: only then does the uploader store the rest and end. Its error takes precedence, since
        // a receiver that has finished says nothing about what was stored.
        drop((closing, receiver));
        storing.join().map_err(|_| anyhow!("the thread that stores has failed"))?.and(end)
    })
}

/// Ends the session when a thread leaves it, for whatever reason.
struct CloseOnDrop<'a>(&'a Pipeline);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}
