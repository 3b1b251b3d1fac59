//! Spare threads: they start with the node, and run the work that its availability depends on when the process has
//! reached its thread limit. Below that limit each job gets a new thread, so that none waits for another.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Sender, unbounded};
use dqlite_os::threads::{DEFAULT_STACK_BYTES, Demand, Resource, allowance};

use super::threads;
use crate::base::lock;

type Job = Box<dyn FnOnce() + Send>;

/// Threads with a common queue; clones share them. The default has none.
#[derive(Clone, Default)]
pub struct SpareThreads(Arc<Mutex<Option<Sender<Job>>>>);

impl SpareThreads {
    /// Starts `count` threads, or none if address space is scarce. They end after [`Self::end`], or when the last clone is dropped.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub fn start(count: usize) -> io::Result<Self> {
        if is_address_space_scarce(count) {
            return Ok(Self::default());
        }
        let (queue, jobs) = unbounded::<Job>();
        for _ in 0..count {
            let jobs = jobs.clone();
            // The panic hook has reported a job's panic, and the next job needs the thread.
            threads::start("dqlite-spare", move || {
                jobs.iter().for_each(|job| drop(catch_unwind(AssertUnwindSafe(job))));
            })?;
        }
        Ok(Self(Arc::new(Mutex::new(Some(queue)))))
    }

    /// Runs `body` on a new thread, or else queues it for a spare one. Callers limit the number of their jobs.
    ///
    /// # Errors
    /// The system cannot start another thread, and there are no spare ones.
    pub fn run(&self, name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
        // A failed start drops its closure, so the body stays outside.
        let body = Arc::new(Mutex::new(Some(body)));
        let job = move || {
            let body = lock(&body).take();
            if let Some(body) = body {
                body();
            }
        };
        let Err(error) = threads::start(name, job.clone()) else { return Ok(()) };
        log::debug!("no new thread for {name}: {error}");
        let queued = lock(&self.0).as_ref().is_some_and(|queue| queue.send(Box::new(job)).is_ok());
        if queued { Ok(()) } else { Err(error) }
    }

    /// Lets the threads end after the queued jobs.
    pub fn end(&self) {
        lock(&self.0).take();
    }
}

/// Even an idle thread gets an arena of the allocator. The threads that start after the spare ones must not be left without.
fn is_address_space_scarce(count: usize) -> bool {
    const LATER_THREADS: usize = 10;
    let most = count + LATER_THREADS;
    let demand =
        Demand { running: 0, stack_bytes: DEFAULT_STACK_BYTES, essential: 0, basic: most, most, leaves: 0 };
    allowance(demand).limited_by == Some(Resource::AddressSpace)
}
