//! The progress of long work, for programs that show it.

use std::fmt::Arguments;

pub trait Progress {
    /// Begins the next stage, with its size in bytes if known.
    fn stage(&self, _what: &'static str, _bytes: Option<u64>) {}

    /// Counts bytes that are done.
    fn add(&self, _bytes: u64) {}

    /// Prints a note about the work, whether or not its progress is shown.
    fn note(&self, line: Arguments<'_>) {
        super::remark(line);
    }

    fn finish(&self) {}
}

pub(super) struct Unshown;

impl Progress for Unshown {}

/// Shows the progress of `work` as the program wants. `what` names the first stage.
pub fn during<T>(what: &'static str, work: impl FnOnce(&dyn Progress) -> T) -> T {
    let progress = super::sink().progress(what);
    let done = work(&*progress);
    progress.finish();
    done
}
