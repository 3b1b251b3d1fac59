//! Probes: active checks of what an idle node does not use, namely its disk and its links to other followers.
//!
//! They run only on request, each on a thread of its own, and nothing waits for them.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::io::Errno;

use crate::base::health::{Health, Problem, ProblemKind};
use crate::base::{Time, lock};
use crate::runtime::os::{clock, threads};

/// How long a result is current. No probe of its kind starts meanwhile, however many clients ask.
const CURRENT_FOR: Duration = Duration::from_secs(3);

/// A disk counts as hung if a probe takes longer. By default a leader waits as long for its disk before it
/// hands over.
const DISK_TIME_MAX: Duration = Duration::from_secs(9);

/// The probes of one node.
#[derive(Debug, Default)]
pub struct Probes {
    disk: Arc<Mutex<Probe>>,
    links: Arc<Mutex<Probe>>,
}

#[derive(Debug, Default)]
struct Probe {
    running_since: Option<Time>,
    current_until: Time,
    found: Vec<Problem>,
    took: Option<Duration>,
}

impl Probes {
    /// Starts `write`, unless a probe of the disk is running or its result is still current.
    pub fn check_disk(&self, write: impl FnOnce() -> io::Result<()> + Send + 'static) {
        // Other errors, such as a sandbox's refusal, say nothing about the log's writes.
        let is_fault =
            |error: &io::Error| matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::ROFS));
        start(&self.disk, move || {
            Vec::from_iter(write().err().filter(is_fault).map(|it| ProblemKind::DiskFails.with(it)))
        });
    }

    /// Like [`Self::check_disk`], for the links to other voters. `dial` returns the addresses that do not
    /// answer.
    pub fn check_links(&self, dial: impl FnOnce() -> Vec<String> + Send + 'static) {
        start(&self.links, || dial().iter().map(|address| ProblemKind::CutOff.with(address)).collect());
    }

    /// Adds the findings to a verdict.
    pub fn add_to(&self, health: &mut Health) {
        self.add_at(health, now());
    }

    fn add_at(&self, health: &mut Health, now: Time) {
        let disk = lock(&self.disk);
        let links = lock(&self.links);
        let hangs = disk.running_since.is_some_and(|since| now.since(since) > DISK_TIME_MAX);
        if hangs && !health.has(ProblemKind::DiskStalled) {
            health.own.push(ProblemKind::DiskStalled.into());
        }
        // Each scrape reads the result of the previous one's probe. Scrapes do not probe links, so those findings expire.
        health.own.extend_from_slice(&disk.found);
        if now < links.current_until {
            health.own.extend_from_slice(&links.found);
        }
        health.disk_test_ms = disk.took.and_then(|it| u64::try_from(it.as_millis()).ok());
        health.is_checking = disk.running_since.or(links.running_since).is_some();
    }
}

fn start(shared: &Arc<Mutex<Probe>>, run: impl FnOnce() -> Vec<Problem> + Send + 'static) {
    let mut probe = lock(shared);
    let result = Arc::clone(shared);
    if probe.running_since.is_some() || now() < probe.current_until {
        return;
    }
    let body = move || {
        let begun = now();
        let found = run();
        let took = Some(now().since(begun));
        *lock(&result) = Probe { running_since: None, current_until: now().after(CURRENT_FOR), found, took };
    };
    match threads::start("dqlite-health", body) {
        Ok(_) => probe.running_since = Some(now()),
        Err(error) => log::debug!("no thread for a health check: {error}"),
    }
}

fn now() -> Time {
    Time(clock::boot_ns())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(probes: &Probes, time: Duration) -> Health {
        let mut health = Health::default();
        probes.add_at(&mut health, now().after(time));
        health
    }

    fn finished(probes: &Probes) -> Health {
        while after(probes, Duration::ZERO).is_checking {
            std::thread::yield_now();
        }
        after(probes, 2 * DISK_TIME_MAX)
    }

    #[test]
    fn a_disk_that_hangs_takes_one_thread_and_is_a_problem_until_it_answers() {
        let probes = Probes::default();
        let gate = Arc::new(std::sync::Barrier::new(2));
        for gate in vec![Arc::clone(&gate); 3] {
            probes.check_disk(move || {
                gate.wait();
                Ok(())
            });
        }
        assert_eq!(Arc::strong_count(&gate), 2);
        assert_eq!(after(&probes, 2 * DISK_TIME_MAX).own, [ProblemKind::DiskStalled.into()]);
        gate.wait();
        let mut health = finished(&probes);
        assert!(health.disk_test_ms.take().is_some());
        assert_eq!(health, Health::default());
    }

    #[test]
    fn only_errors_of_the_disk_itself_are_a_problem() {
        for (error, is_fault) in
            [(Errno::IO, true), (Errno::ROFS, true), (Errno::PERM, false), (Errno::NOSPC, false)]
        {
            let probes = Probes::default();
            probes.check_disk(move || Err(error.into()));
            assert_eq!(finished(&probes).has(ProblemKind::DiskFails), is_fault, "{error}");
        }
    }
}
