//! Tells the leader that a server is alive while it loads its directory, so that it is not removed as silent.
//!
//! The leader cannot ask the server itself: the server refuses connections until it has loaded, which makes
//! clients and peers try others at once.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::BUDGET;
use crate::base::NodeId;
use crate::runtime::cluster::describe::{DescribeClient, Known};
use crate::runtime::os::threads;

/// The time before each notice. Most starts end before the first.
const PERIOD: Duration = Duration::from_secs(1);

/// The thread that sends the notices, until this is dropped.
pub struct LoadingNotices {
    describe: DescribeClient,
    /// Dropping the sender wakes and ends the thread.
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl LoadingNotices {
    /// Starts the thread, which looks for the leader among `others`. Dropping the result cancels `describe`,
    /// but does not wait for its dials.
    pub fn start(describe: DescribeClient, own: NodeId, others: Vec<Vec<u8>>) -> Self {
        let (wake, woken) = channel();
        let client = describe.clone();
        let started = threads::start("dqlite-loading", move || {
            while woken.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                let budget = client.budget(BUDGET);
                let leader = client.find_leader(Known::All(&others), &budget);
                if !leader.is_ok_and(|mut leader| leader.announce(own, &budget).is_ok()) {
                    log::debug!("no leader was told that server {own} is loading");
                }
            }
        });
        // The error is ignored: if no thread can be started, the node fails to start too.
        Self { describe, thread: started.ok().map(|thread| (wake, thread)) }
    }
}

impl Drop for LoadingNotices {
    fn drop(&mut self) {
        self.describe.cancel();
        if let Some((wake, thread)) = self.thread.take() {
            drop(wake);
            // A panic has been logged, and does not concern the start.
            let _ = thread.join();
        }
    }
}
