//! Ends a node at SIGTERM or SIGINT while it does not serve yet. As the first process of a container it would ignore
//! both without a handler, and waiting for peers or loading databases may take long.

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

use crate::library;

static CANCELLED: Notify = Notify::const_new();

/// From now on a signal ends the process at once, which is as safe as a power cut.
pub fn install() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut terminate, mut interrupt) = {
        let _context = runtime.enter();
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
    };
    let watch = async move {
        tokio::select! {
            biased;
            () = CANCELLED.notified() => {}
            _ = terminate.recv() => library::exit_now(0),
            _ = interrupt.recv() => library::exit_now(0),
        }
    };
    let thread = std::thread::Builder::new().name("dqlite-signals".to_owned());
    thread.spawn(move || runtime.block_on(watch)).map(drop).context("cannot start a thread")
}

/// Leaves the signals to the handlers of the running node, which must be installed by now.
pub fn cancel() {
    CANCELLED.notify_one();
}
