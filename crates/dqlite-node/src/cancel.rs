//! Work that a signal cancels.

use anyhow::bail;
use tokio::signal::unix::{SignalKind, signal};

/// Runs `work` on a thread of its own. A signal that ends the program makes this fail, so that what is unfinished is
/// deleted as after any other failure.
pub fn until_signal<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(async {
        let [mut terminate, mut interrupt] =
            [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?];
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
