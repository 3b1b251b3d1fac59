//! Signals, handled on a thread.

use std::ffi::c_int;
use std::io;

use dqlite_os::threads::Builder;
pub use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Calls `handle` for each of these signals, for the life of the process. Several of one kind may count as one.
pub fn watch(kinds: &[c_int], handle: impl FnMut(c_int) + Send + 'static) -> io::Result<()> {
    let mut signals = Signals::new(kinds)?;
    Builder::named("dqlite-signals").spawn(move || signals.forever().for_each(handle)).map(drop)
}
