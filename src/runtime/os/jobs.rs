//! Queues for background jobs that clients can multiply. A job gets a thread of its own while the process's limits allow one, and
//! otherwise waits for an earlier job's thread. A thread ends when the queue is empty.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dqlite_os::threads::{DEFAULT_STACK_BYTES, Demand, allowance};

use super::threads;
use crate::base::ProcessMutex;

type Job = Box<dyn FnOnce() + Send>;

/// One job that hangs does not hold up the others.
const ESSENTIAL_THREADS: usize = 2;

/// The jobs of one kind, of all nodes of the process.
pub struct JobQueue {
    name: &'static str,
    threads_max: usize,
    state: ProcessMutex<State>,
}

struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    /// The process that has those threads. A forked child has none.
    process: u32,
}

impl JobQueue {
    pub const fn new(name: &'static str, threads_max: usize) -> Self {
        let state = State { jobs: VecDeque::new(), threads: 0, process: 0 };
        Self { name, threads_max, state: ProcessMutex::new(state) }
    }

    /// Runs `job` on another thread.
    ///
    /// # Errors
    /// No thread runs, and none can be started. The waiting jobs are then dropped on this thread.
    pub fn run(&'static self, job: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let process = std::process::id();
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.process, process) != process {
            state.threads = 0;
            // They belong to the parent's nodes.
            std::mem::forget(std::mem::take(&mut state.jobs));
        }
        state.jobs.push_back(Box::new(job));
        if !self.may_grow(state.threads) {
            return Ok(());
        }
        state.threads += 1;
        drop(state);
        let Err(error) = threads::start(self.name, || self.serve()) else { return Ok(()) };
        let mut state = self.state.lock();
        state.threads -= 1;
        if state.threads > 0 {
            return Ok(());
        }
        let unserved = std::mem::take(&mut state.jobs);
        drop(state);
        drop(unserved);
        Err(error)
    }

    fn may_grow(&self, running: usize) -> bool {
        let demand = Demand {
            running,
            stack_bytes: DEFAULT_STACK_BYTES,
            essential: ESSENTIAL_THREADS,
            basic: ESSENTIAL_THREADS,
            most: self.threads_max,
            leaves: 0,
        };
        running < self.threads_max && (running < ESSENTIAL_THREADS || allowance(demand).threads > running)
    }

    fn serve(&'static self) {
        loop {
            let mut state = self.state.lock();
            let Some(job) = state.jobs.pop_front() else {
                state.threads -= 1;
                return;
            };
            drop(state);
            // The panic hook has reported a job's panic, and the next job needs the thread.
            drop(catch_unwind(AssertUnwindSafe(job)));
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::JobQueue;

    #[test]
    fn jobs_beyond_the_threads_wait_and_all_run_even_after_a_panic() {
        static QUEUE: JobQueue = JobQueue::new("test-jobs", 2);
        let (release, released) = unbounded::<()>();
        let (report, reports) = unbounded();
        for number in 0..50 {
            let released = released.clone();
            let report = report.clone();
            let job = move || {
                released.recv().unwrap_err();
                report.send(std::thread::current().id()).unwrap();
                assert!(number > 5, "planned");
            };
            QUEUE.run(job).unwrap();
        }
        drop((release, report));
        let threads = Vec::from_iter(reports);
        assert_eq!(threads.len(), 50);
        assert!(std::collections::HashSet::<_>::from_iter(threads).len() <= 2);
    }
}
