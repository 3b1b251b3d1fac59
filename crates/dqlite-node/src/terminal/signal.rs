//! Signals as events of a tokio runtime.
//!
//! tokio's own feature `signal` would also reach `libdqliteembed.so`, which is built with this program. Each runtime there
//! would then need a global pipe, which a daemon closes after its fork.
#![expect(unsafe_code, reason = "the standard library has no signal handlers")]

use std::io;
use std::os::unix::net::UnixStream;

pub use rustix::process::Signal;
use signal_hook_registry::{SigId, register, unregister};
use tokio::io::AsyncReadExt;

pub struct Deliveries {
    action: SigId,
    receiver: tokio::net::UnixStream,
}

/// Catches the signal for the life of the process. Needs the context of a runtime.
pub fn signal(kind: Signal) -> io::Result<Deliveries> {
    let (sender, receiver) = UnixStream::pair()?;
    [&sender, &receiver].iter().try_for_each(|end| end.set_nonblocking(true))?;
    let receiver = tokio::net::UnixStream::from_std(receiver)?;
    // SAFETY: `write` is safe in a handler. It fails only while earlier deliveries are unread.
    let action = unsafe { register(kind.as_raw(), move || _ = rustix::io::write(&sender, &[0])) }?;
    Ok(Deliveries { action, receiver })
}

impl Deliveries {
    /// Waits for the signal. Several that have come since the last call may count as one.
    pub async fn recv(&mut self) -> Option<()> {
        self.receiver.read(&mut [0; 64]).await.ok().map(drop)
    }
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        unregister(self.action);
    }
}
