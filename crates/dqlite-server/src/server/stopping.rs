//! The order of a stop: hand over, take no more writes, finish the archive, stop the node.
//!
//! Invariant: the archive has every commit that this node has acknowledged, or an error is logged. The handover comes
//! first, so that the rest of the cluster never waits for the archive's store.

use std::sync::OnceLock;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use dqlite::admin::{ManagedServer, WriteGate};
use dqlite_os::threads::Builder;

use super::Network;
use super::archiver::HostedArchiver;
use crate::messages::log;

/// How long the whole stop may take. The other limits count from the same moment.
pub const TIMEOUT: Duration = Duration::from_secs(9);

/// The deadline after which writes are refused even if the handover is unfinished. The handover waits up to 5 s for the
/// transactions of programs.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(5500);

/// The deadline for the transactions of programs on a node that still leads, and the timeout for each response of that
/// node.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The deadline for writes in the log to be committed or dropped.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(6);

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(8);

const POLL: Duration = Duration::from_millis(5);

/// Blocks until the node has stopped, or indefinitely if the disk hangs. Returns the first error that it has logged.
pub fn stop(
    mut server: ManagedServer,
    archiver: Option<HostedArchiver>,
    network: &Network,
    hands_over: bool,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let gate = server.write_gate();
    let (handing_over, handed_over) = channel::<()>();
    let failure = OnceLock::new();
    let fail = |error| drop(failure.set(report_unarchived(error)));
    thread::scope(|scope| {
        if let Some(archiver) = archiver {
            let finish = move || {
                // Nothing is sent: this returns when the sender is dropped.
                let _ = handed_over.recv_timeout(HANDOVER_TIMEOUT);
                finish_archive(archiver, &gate, begun).unwrap_or_else(fail);
            };
            let thread = Builder::named("archive-finish");
            if let Err(error) = thread.spawn_scoped(scope, finish) {
                fail(error.into());
            }
        }
        // The node remains a voter, unless the majority depends on it. The handover fails if no node can take its vote
        // then, but leadership has still moved.
        if hands_over {
            let _ = server.handover();
        }
        drain(&server.write_gate(), begun);
        drop(handing_over);
    });
    network.close();
    let stopped = server.stop();
    match &stopped {
        Ok(()) => log::info("the node has stopped"),
        Err(error) => log::error(error),
    }
    failure.into_inner().map_or(stopped.map_err(anyhow::Error::msg), Err)
}

/// Waits for the open transactions of programs. A handover does that too, but there is none without a successor. The
/// programs resume when the node runs again.
fn drain(gate: &WriteGate, begun: Instant) {
    while begun.elapsed() < DRAIN_TIMEOUT && gate.drain(ANSWER_TIMEOUT) == Some(true) {
        dqlite_wire::pause(POLL);
    }
}

/// Says what is at risk when [`stop`] has not returned within [`TIMEOUT`].
pub fn report_timeout(gate: &WriteGate) {
    if gate.close(Duration::from_millis(250)).is_none_or(|last| !last.is_durable) {
        log::error("this node's disk may lack acknowledged commits: keep the other nodes' directories");
    }
    log::warn("the node did not stop in time, the process exits anyway");
}

fn finish_archive(archiver: HostedArchiver, gate: &WriteGate, begun: Instant) -> anyhow::Result<()> {
    let left = |limit: Duration| limit.saturating_sub(begun.elapsed());
    let last = loop {
        match gate.close(left(COMMIT_TIMEOUT).max(POLL)) {
            Some(last)
                if (!last.is_final || (last.has_leader && archiver.awaits_replay(last)))
                    && !left(COMMIT_TIMEOUT).is_zero() =>
            {
                dqlite_wire::pause(POLL)
            }
            last => break last,
        }
    };
    archiver.finish(last, left(ARCHIVE_TIMEOUT))
}

fn report_unarchived(error: anyhow::Error) -> anyhow::Error {
    log::error(format_args!("the last commits may not be in the archive yet: {error:#}"));
    error.context("the archive was not finished")
}
