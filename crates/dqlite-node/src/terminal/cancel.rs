//! Work that a signal cancels.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::bail;

use crate::terminal::signal::{Signal, signal};

/// Runs `work` on its own thread. SIGTERM or SIGINT makes this return an error, so that the caller deletes unfinished
/// files as after any other failure.
pub fn until_signal<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(async {
        let [mut terminate, mut interrupt] = [signal(Signal::TERM)?, signal(Signal::INT)?];
        tokio::select! {
            done = tokio::task::spawn_blocking(work) => done?,
            _ = terminate.recv() => bail!("cancelled; nothing was kept"),
            _ = interrupt.recv() => bail!("cancelled; nothing was kept"),
        }
    });
    // The work may wait for a server or a disk. It ends with the process.
    runtime.shutdown_background();
    done
}

/// Returns a flag that Ctrl-C sets from now on. The code that handles it must clear it: Ctrl-C while it is still set
/// ends the program.
pub fn interrupt_flag() -> anyhow::Result<Arc<AtomicBool>> {
    /// What shells report for a program that SIGINT has ended.
    const INTERRUPTED: i32 = 130;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut interrupt = runtime.block_on(async { signal(Signal::INT) })?;
    let flag = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&flag);
    std::thread::Builder::new().name("interrupt".to_owned()).spawn(move || {
        while runtime.block_on(interrupt.recv()).is_some() {
            if shared.swap(true, Ordering::Relaxed) {
                std::process::exit(INTERRUPTED);
            }
        }
    })?;
    Ok(flag)
}
