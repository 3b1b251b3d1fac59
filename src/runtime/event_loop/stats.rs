//! Statistics: the report for metrics, one log line every 30 seconds, and the disk space of the data
//! directory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::clients::SqlOwner;
use super::{EventLoop, Message};
use crate::base::Time;
use crate::codec::client::report::check;
use crate::disk::Disk;
use crate::engine::ConnectionId;
use crate::node::clients::report::DirectorySpace;
use crate::runtime::cluster::describe::ANSWER_TIMEOUT;
use crate::runtime::metrics::StatsReport;
use crate::runtime::os::threads;

/// Time between two log lines.
const STATS_INTERVAL: Duration = Duration::from_secs(30);

/// How long a measurement of the data directory may take. Then clients get their answers without it.
const SPACE_TIMEOUT: Duration = Duration::from_secs(1);

/// Clients that wait for the size of the data directory. One measurement serves all of them: a disk that
/// hangs holds one thread, however often clients ask.
#[derive(Debug, Default)]
pub(super) struct SpaceRequests {
    waiting: BTreeSet<ConnectionId>,
    /// The deadline of the measurement; `None` while none runs.
    until: Option<Time>,
}

impl SpaceRequests {
    /// Adds a waiting client. Returns whether a measurement must begin.
    fn add(&mut self, conn: ConnectionId, now: Time) -> bool {
        self.waiting.insert(conn);
        let begins = self.until.is_none();
        self.until.get_or_insert(now.after(SPACE_TIMEOUT));
        begins
    }

    /// The client's connection is closed.
    pub(super) fn forget(&mut self, conn: ConnectionId) {
        self.waiting.remove(&conn);
    }

    /// The deadline at which waiting clients are answered without the measurement.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        if self.waiting.is_empty() { None } else { self.until }
    }

    /// Returns the clients that have waited long enough.
    fn take_late(&mut self, now: Time) -> BTreeSet<ConnectionId> {
        let late = self.poll_timeout().is_some_and(|until| until <= now);
        if late { std::mem::take(&mut self.waiting) } else { BTreeSet::new() }
    }

    /// The measurement has ended. Returns the clients that wait for it.
    fn take(&mut self) -> BTreeSet<ConnectionId> {
        self.until = None;
        std::mem::take(&mut self.waiting)
    }
}

impl EventLoop {
    /// The node's statistics.
    pub(super) fn report(&self) -> StatsReport {
        let open = self.sockets.sql.values().filter(|place| !matches!(place, SqlOwner::Opening));
        StatsReport {
            stats: self.core.stats(),
            health: self.meters.health(&self.core, self.clock.now()),
            next_snapshot_bytes: self.core.next_snapshot_bytes(),
            lock_ages: self.core.lock_ages(self.clock.now()),
            sql_connections: open.count() as u64,
            snapshots_running: self.snapshots_running as u64,
            sent: self.peers.transfers().collect(),
            page_store: self.page_file().map(|file| Arc::clone(file.store())),
        }
    }

    /// Starts the probes that a client has asked for.
    fn start_checks(&self, checks: u64) {
        if checks & check::DISK != 0 {
            self.meters.probes.check_disk(self.directory.write_probe());
        }
        if checks & check::LINKS != 0 {
            let describe = self.describe.clone();
            let voters = self.core.fellow_voters();
            self.meters.probes.check_links(move || {
                let answers = describe.ask(&voters, ANSWER_TIMEOUT);
                voters.into_iter().filter(|it| !answers.contains_key(&it.id)).map(|it| it.address).collect()
            });
        }
    }

    /// Measures the data directory on another thread, since its disk may hang.
    pub(super) fn measure_space(&mut self, conn: ConnectionId, checks: u64, now: Time) {
        self.start_checks(checks);
        if !self.sockets.space_requests.add(conn, now) {
            return;
        }
        let mut directory = self.directory.clone();
        let handle = self.handle.clone();
        let meters = Arc::clone(&self.meters);
        let measure = move || {
            meters.dropped.refresh(&mut directory);
            let used = directory.list().map(|files| files.iter().map(|(_, bytes)| bytes).sum());
            let free = directory.free_bytes().ok().filter(|free| *free < u64::MAX);
            let is_embedded = directory.open(dqlite_os::access::folder::LOCK).is_ok();
            let space = DirectorySpace { free, used: used.ok(), is_embedded };
            handle.deliver(Message::Space(space));
        };
        if let Err(error) = threads::start("dqlite-space", measure) {
            log::warn!("no thread to measure the data directory: {error}");
            self.handle.mailbox.post(Message::Space(DirectorySpace::default()));
        }
    }

    /// The data directory is measured.
    pub(super) fn handle_space(&mut self, space: DirectorySpace, now: Time) {
        for conn in self.sockets.space_requests.take() {
            self.core.handle_space(conn, space, self.meters.health(&self.core, now), now);
        }
    }

    /// Answers clients that have waited too long for the size of the data directory.
    pub(super) fn answer_without_space(&mut self, now: Time) {
        for conn in self.sockets.space_requests.take_late(now) {
            self.core.handle_space(conn, DirectorySpace::default(), self.meters.health(&self.core, now), now);
        }
    }

    /// Logs the statistics every 30 seconds. It sets no timer: an idle node logs nothing.
    pub(super) fn log_stats(&mut self, now: Time) {
        if now >= self.stats_logged.after(STATS_INTERVAL) {
            self.stats_logged = now;
            if log::log_enabled!(log::Level::Debug) {
                log::debug!("{}", self.report());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{SPACE_TIMEOUT, SpaceRequests};
    use crate::base::Time;
    use crate::engine::ConnectionId;

    #[test]
    fn clients_that_ask_again_and_again_while_the_disk_hangs_begin_one_measurement() {
        let mut requests = SpaceRequests::default();
        let mut begun = 0;
        for number in 1..=1000 {
            begun += usize::from(requests.add(ConnectionId(number), Time(0)));
            if number < 1000 {
                requests.forget(ConnectionId(number));
            }
        }
        assert_eq!((begun, requests.take().into_iter().collect::<Vec<_>>()), (1, vec![ConnectionId(1000)]));
        assert!(requests.add(ConnectionId(1), Time(0)), "the next one measures again");
    }

    #[test]
    fn clients_get_their_answers_though_the_disk_hangs() {
        let mut requests = SpaceRequests::default();
        let end = Time(0).after(SPACE_TIMEOUT);
        assert!(requests.add(ConnectionId(1), Time(0)));
        assert_eq!(requests.poll_timeout(), Some(end));
        assert!(requests.take_late(Time(1)).is_empty());
        assert_eq!(requests.take_late(end), [ConnectionId(1)].into());
        assert_eq!(requests.poll_timeout(), None);
        // The disk still hangs: who asks now does not wait.
        assert!(!requests.add(ConnectionId(2), end));
        assert_eq!(requests.take_late(end), [ConnectionId(2)].into());
        assert!(requests.take().is_empty());
        assert!(requests.add(ConnectionId(3), end), "it does not hang any more");
    }
}
