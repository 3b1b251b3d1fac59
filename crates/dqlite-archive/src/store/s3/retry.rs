//! Retries with exponential backoff and jitter.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::failure::{Failure, Kind};
use crate::store::Patience;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Counts the progress of all downloads from one store together, because on a slow link some of them starve the
/// others.
#[derive(Clone, Debug, Default)]
pub struct Downloads(Arc<AtomicUsize>);

impl Downloads {
    pub fn note_progress(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    fn progress(&self) -> usize {
        self.0.load(Relaxed)
    }
}

pub struct Retries {
    downloads: Downloads,
    patience: Patience,
    has_answered: AtomicBool,
    has_warned: AtomicBool,
}

impl Retries {
    pub fn new(patience: Patience, downloads: Downloads) -> Self {
        Self { downloads, patience, has_answered: AtomicBool::new(false), has_warned: AtomicBool::new(false) }
    }

    /// Retries `attempt` after a transient failure: at least once, and then up to the time limit.
    pub fn run<T>(&self, attempt: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
        let mut begun = Instant::now();
        let mut pause = PAUSE_MIN;
        let mut progress = self.downloads.progress();
        loop {
            let outcome = attempt();
            let is_answer = !outcome
                .as_ref()
                .is_err_and(|failure| matches!(failure.kind(), Kind::Unreachable | Kind::NotFound));
            self.has_answered.fetch_or(is_answer, Relaxed);
            let Err(failure) = &outcome else { return outcome };
            let Some(limit) = self.limit(failure.kind()) else { return outcome };
            let has_progressed = std::mem::replace(&mut progress, self.downloads.progress()) != progress;
            // Other downloads progress, so the link works: restart the time limit. An archiver reports the failure
            // anyway.
            if has_progressed && failure.kind() == Kind::Unreachable && limit > Patience::BRIEF {
                begun = Instant::now();
            }
            let waited = begun.elapsed();
            if waited >= limit && pause > PAUSE_MIN {
                return outcome;
            }
            if (Patience::BRIEF..limit).contains(&waited) && !self.has_warned.swap(true, Relaxed) {
                (self.patience.warn)(&format!("{failure}; trying again for up to {} s", limit.as_secs()));
            }
            let random = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            #[expect(clippy::disallowed_methods, reason = "a store does not say when it has recovered")]
            std::thread::sleep(pause.mul_f64(0.5 + random / 2.0).max(failure.retry_after().min(limit)));
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    fn limit(&self, kind: Kind) -> Option<Duration> {
        let limit = self.patience.retry_for;
        match kind {
            // The endpoint is probably mistyped.
            Kind::Unreachable | Kind::NotFound if !self.has_answered.load(Relaxed) => {
                Some(limit.min(Patience::BRIEF))
            }
            Kind::Unreachable | Kind::NotFound | Kind::Busy => Some(limit),
            Kind::Conflict => Some(Duration::ZERO),
            Kind::Partial
            | Kind::Missing
            | Kind::Exists
            | Kind::Unsupported
            | Kind::Unexpected
            | Kind::Refused => None,
        }
    }
}
