//! Panics that end a thread: they are reported to the node that started it, which then fails as a whole.
//!
//! Otherwise the node would wait for that thread's work forever, and still look healthy. A thread inherits
//! the reporting callback from the thread that starts it.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

/// Called on a thread that ends with a panic, after unwinding has released its locks.
pub type Report = Arc<dyn Fn() + Send + Sync>;

thread_local! {
    static REPORT: RefCell<Option<Report>> = const { RefCell::new(None) };
}

/// Ends the effect of [`report_to`] when it is dropped.
#[must_use = "threads report only while this lives"]
pub struct Scope(Option<Report>);

impl Drop for Scope {
    fn drop(&mut self) {
        REPORT.set(self.0.take());
    }
}

/// Sets the report for the threads that this one starts, and for those that they start.
pub fn report_to(report: Report) -> Scope {
    Scope(REPORT.replace(Some(report)))
}

/// Wraps the body of a new thread.
pub(super) fn reported(body: impl FnOnce() + Send) -> impl FnOnce() + Send {
    let report = REPORT.with_borrow(Clone::clone);
    move || {
        REPORT.set(report.clone());
        if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
            report.inspect(|report| report());
            resume_unwind(panic);
        }
    }
}
