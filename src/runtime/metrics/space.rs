//! Disk space for the metrics. It is measured at each request, since other programs fill the disk of an idle node too.
//!
//! A file system may hang, and the endpoint's thread must keep answering health checks. So another thread
//! measures.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam_channel::bounded;

use crate::base::lock;
use crate::platform::Capacity;
use crate::runtime::os::threads;

/// Measures one file system, with at most one thread at a time.
pub struct SpaceGauge {
    measure: Arc<dyn Fn() -> Option<Capacity> + Send + Sync>,
    /// The thread that did not answer in time.
    late: Mutex<Option<JoinHandle<()>>>,
}

impl SpaceGauge {
    pub fn new(measure: impl Fn() -> Option<Capacity> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { measure: Arc::new(measure), late: Mutex::default() })
    }

    /// `None` if the space is unknown, no thread can start, or the file system does not answer in time.
    pub(super) fn read(&self, timeout: Duration) -> Option<Capacity> {
        let mut late = lock(&self.late);
        late.take_if(|thread| thread.is_finished());
        if late.is_some() {
            return None;
        }
        let measure = Arc::clone(&self.measure);
        let (reply, result) = bounded(1);
        let thread = threads::start("dqlite-space", move || {
            // Nobody waits for a late result.
            let _ = reply.send(measure());
        })
        .ok()?;
        let Ok(capacity) = result.recv_timeout(timeout) else {
            *late = Some(thread);
            return None;
        };
        thread.join().ok().and(capacity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_hangs_takes_one_thread_and_is_measured_again_afterwards() {
        const FOUND: Capacity = Capacity { size: 9, free: 2 };
        let (release, hang) = bounded::<()>(0);
        let gauge = SpaceGauge::new(move || hang.recv().err().map(|_| FOUND));
        for _ in 0..3 {
            assert_eq!(gauge.read(Duration::ZERO), None);
        }
        assert_eq!(Arc::strong_count(&gauge.measure), 2, "the gauge and one thread");
        drop(release);
        while !lock(&gauge.late).as_ref().unwrap().is_finished() {
            std::thread::yield_now();
        }
        assert_eq!(gauge.read(Duration::from_secs(60)), Some(FOUND));
    }
}
