//! Handles SIGTERM and SIGINT. Until the node is serving, they end the process immediately. That needs a handler: a
//! container's PID 1 ignores both by default, and waiting for peers or loading databases may take long.
//!
//! The same thread receives them before and after the node starts serving, so none is lost in between. It also receives
//! SIGHUP.

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::Context;
use tokio::sync::Notify;

use crate::terminal::log;
use crate::terminal::signal::{self, SIGHUP, SIGINT, SIGTERM};

/// Reports the signals to the node once it serves.
static REPORT: OnceLock<Sender<()>> = OnceLock::new();

/// When the first signal was reported.
static FIRST: OnceLock<Instant> = OnceLock::new();

/// The exit status after a second signal: what shells report for a process killed by SIGTERM.
pub const EXIT_TERMINATED: i32 = 143;

/// Reports SIGHUP once the node can reload its certificate.
static HANGUPS: OnceLock<Arc<Notify>> = OnceLock::new();

/// Whether the node may have commits that its archive lacks.
static EXPECTS_ARCHIVE: AtomicBool = AtomicBool::new(false);

/// Keeps SIGHUP from ending the process, also during a long start. It starts no thread.
pub fn survive_hangups() -> std::io::Result<()> {
    signal_hook::flag::register(SIGHUP, Arc::default()).map(drop)
}

/// From now on a signal ends the process at once, which is as safe as a power cut.
pub fn install() -> anyhow::Result<()> {
    signal::watch(&[SIGTERM, SIGINT, SIGHUP], handle).context("cannot start a thread")
}

fn handle(signal: c_int) {
    if signal == SIGHUP {
        if let Some(hangups) = HANGUPS.get() {
            hangups.notify_one();
        }
        return;
    }
    match REPORT.get() {
        Some(_) if FIRST.set(Instant::now()).is_err() => exit_now(EXIT_TERMINATED),
        // Without a receiver the node has stopped already.
        Some(report) => _ = report.send(()),
        None if EXPECTS_ARCHIVE.load(Ordering::SeqCst) => {
            log::error(
                "the last commits may not be in the archive yet: the node was stopped during its start",
            );
            log::finish(true);
            exit_now(1)
        }
        None => exit_now(0),
    }
}

/// From now on it is a failure if a signal ends the process before the node serves.
pub fn expect_archive() {
    EXPECTS_ARCHIVE.store(true, Ordering::SeqCst);
}

/// From now on, signals go to the returned channel instead of ending the process. Call this only once per process.
pub fn forward() -> Receiver<()> {
    let (report, signals) = channel();
    REPORT.get_or_init(|| report);
    signals
}

/// When a signal asked the node to stop, which may have been during its start.
pub fn first_at() -> Option<Instant> {
    FIRST.get().copied()
}

/// From now on SIGHUP is reported.
pub fn forward_hangups() -> Arc<Notify> {
    Arc::clone(HANGUPS.get_or_init(Arc::default))
}

/// Ends the process without waiting for the threads of the library.
pub fn exit_now(status: i32) -> ! {
    log::finish(false);
    signal_hook::low_level::exit(status)
}
