//! Work that a signal cancels.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{anyhow, ensure};
use dqlite_os::threads::Builder;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

/// Runs `work` on its own thread. SIGTERM or SIGINT makes this return an error, so that the caller deletes unfinished
/// files as after any other failure.
pub fn until_signal<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let wait = signals.handle();
    let worker = Builder::named("work").spawn(move || {
        let done = catch_unwind(AssertUnwindSafe(work));
        wait.close();
        done
    })?;
    // Cancelled work may wait for a server or a disk. It ends with the process.
    ensure!(signals.forever().next().is_none(), "cancelled; nothing was kept");
    worker.join().flatten().unwrap_or_else(|_| Err(anyhow!("internal error: a thread has panicked")))
}

/// Returns a flag that Ctrl-C sets from now on. The code that handles it must clear it: Ctrl-C while it is still set
/// ends the program.
pub fn interrupt_flag() -> anyhow::Result<Arc<AtomicBool>> {
    /// What shells report for a program that SIGINT has ended.
    const INTERRUPTED: i32 = 130;
    let is_interrupted = Arc::default();
    // The actions run in this order, so the first one sees the flag as it was before the signal.
    flag::register_conditional_shutdown(SIGINT, INTERRUPTED, Arc::clone(&is_interrupted))?;
    flag::register(SIGINT, Arc::clone(&is_interrupted))?;
    Ok(is_interrupted)
}
