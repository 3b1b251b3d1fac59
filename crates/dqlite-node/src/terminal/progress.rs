//! A progress bar on the standard error, if that is a terminal. Pipes and logs get nothing.

use std::time::Duration;

use dqlite_server::messages::progress::Progress as Reported;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::terminal::print_error;

const WITH_TOTAL: &str = "{msg} [{wide_bar}] {bytes}/{total_bytes}, {eta} left";
const WITHOUT_TOTAL: &str = "{spinner} {msg} ({elapsed})";
const REDRAW: Duration = Duration::from_millis(200);

/// A handle to the bar, for any thread.
#[derive(Clone)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Shows the bar while `work` runs, and erases it afterwards. `what` names the first stage.
    pub fn during<T>(what: &'static str, work: impl FnOnce(&Self) -> T) -> T {
        let progress = Self::show(what);
        let done = work(&progress);
        progress.finish();
        done
    }

    /// Shows the bar until [`Reported::finish`].
    pub fn show(what: &'static str) -> Self {
        let progress = Self(ProgressBar::no_length());
        progress.stage(what, None);
        if progress.is_shown() {
            progress.0.enable_steady_tick(REDRAW);
        }
        progress
    }

    pub fn is_shown(&self) -> bool {
        !self.0.is_hidden()
    }

    /// Begins the next stage. `bytes` is its total size, if known.
    pub fn stage(&self, what: &'static str, bytes: Option<u64>) {
        self.set_style(WITHOUT_TOTAL);
        self.0.unset_length();
        self.0.reset();
        self.0.set_message(what);
        if let Some(bytes) = bytes {
            self.expect(bytes);
        }
    }

    /// Replaces the name of this stage.
    pub fn say(&self, what: String) {
        self.0.set_message(what);
    }

    /// Sets the bytes of this stage, unless they are known already.
    pub fn expect(&self, bytes: u64) {
        if self.0.length().is_none() {
            self.0.set_length(bytes);
            self.set_style(WITH_TOTAL);
            self.0.force_draw();
        }
    }

    /// Counts bytes that are done.
    pub fn add(&self, bytes: u64) {
        self.0.inc(bytes);
    }

    /// Counts the bytes that are read from `reader`.
    pub fn reading(&self, reader: impl std::io::Read) -> impl std::io::Read {
        self.0.wrap_read(reader)
    }

    /// Prints a line above the bar, and to pipes too.
    pub fn note(&self, line: impl std::fmt::Display) {
        self.0.suspend(|| print_error(format_args!("dqlite-node: {line}")));
    }

    fn set_style(&self, template: &str) {
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.0.set_style(style.progress_chars("=> ").tick_chars("-\\|/ "));
        }
    }
}

impl Reported for Progress {
    fn stage(&self, what: &'static str, bytes: Option<u64>) {
        Self::stage(self, what, bytes);
    }

    fn add(&self, bytes: u64) {
        Self::add(self, bytes);
    }

    fn note(&self, line: std::fmt::Arguments<'_>) {
        Self::note(self, line);
    }

    fn finish(&self) {
        self.0.finish_and_clear();
        // Hide the bar, because cancelled work keeps updating it until the process exits.
        self.0.set_draw_target(ProgressDrawTarget::hidden());
    }
}
