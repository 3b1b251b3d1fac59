//! Captures log lines for tests.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// Warnings and errors of this thread, while a test wants them.
    static LINES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

struct Keep;

impl log::Log for Keep {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        if LINES.with_borrow(Option::is_some) {
            let line = record.args().to_string();
            LINES.with_borrow_mut(|lines| lines.as_mut().unwrap().push(line));
        }
    }

    fn flush(&self) {}
}

/// The warnings and errors that `run` logs on this thread.
pub fn lines_of(run: impl FnOnce()) -> Vec<String> {
    static KEEP: Once = Once::new();
    KEEP.call_once(|| {
        log::set_logger(&Keep).unwrap();
        log::set_max_level(log::LevelFilter::Warn);
    });
    LINES.set(Some(Vec::new()));
    run();
    LINES.take().unwrap()
}
