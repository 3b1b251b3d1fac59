//! The environment of an archiver that runs against real nodes.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use dqlite_formats::cluster::Origin;
use dqlite_formats::protocol::report::Report;
use dqlite_wire::follow::{FollowError, FollowEvent, FollowOptions, Follower, Position};
use dqlite_wire::{Cluster, Connection, NodeView};

use super::context::{CommitStream, Environment};
use crate::decisions::POLL;
use crate::{ArchiverOptions, Notice};

/// The minimum time between two batches of entries. Fewer batches cost the node less.
const PACE: Duration = Duration::from_millis(50);

const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Live {
    cluster: Cluster,
    pace: Duration,
    started: Instant,
    journal: Option<PathBuf>,
    /// A cached connection to the first of the given servers that answered.
    connection: Mutex<Option<Connection>>,
    output: fn(Notice),
}

impl Live {
    pub fn new(cluster: Cluster, options: &ArchiverOptions, output: fn(Notice)) -> Self {
        Self {
            cluster,
            pace: PACE.min(options.interval / 10),
            journal: options.journal.clone(),
            started: Instant::now(),
            connection: Mutex::default(),
            output,
        }
    }

    fn ask<T>(&self, request: fn(&mut Connection) -> Result<T, dqlite_wire::Error>) -> Option<T> {
        let kept = || self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        let first = kept().take();
        let others = self.cluster.servers().iter().filter_map(|address| self.cluster.connect(address).ok());
        let (answer, connection) =
            first.into_iter().chain(others).find_map(|mut it| Some((request(&mut it).ok()?, it)))?;
        *kept() = Some(connection);
        Some(answer)
    }
}

impl Environment for Live {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall(&self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
    }

    fn follow(&self, after: Option<Position>) -> Box<dyn CommitStream> {
        let options = FollowOptions { after, databases: Vec::new(), copy_after_gap: true, pace: self.pace };
        Box::new(Follower::new(self.cluster.clone(), options))
    }

    fn leader(&self) -> Option<u64> {
        self.ask(Connection::leader)?.map(|(id, _)| id)
    }

    fn report(&self) -> Option<Report> {
        self.ask(Connection::node_report)
    }

    fn leader_report(&self) -> Option<Report> {
        self.cluster.leader(LEADER_TIMEOUT).ok()?.node_report().ok()
    }

    fn origin(&self) -> anyhow::Result<Option<Origin>> {
        let identity =
            NodeView::ask(&mut self.cluster.leader(LEADER_TIMEOUT)?)?.and_then(|it| it.view.identity);
        Ok(identity.map(|it| it.origin))
    }

    fn load_journal(&self) -> String {
        let bytes = self.journal.as_ref().and_then(|path| dqlite_wire::read_small_file(path).ok());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    fn save_journal(&self, text: &str) {
        let Some(path) = &self.journal else { return };
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        // A full disk must not stop the archive, and a lost journal only repeats work. So it is not synced either.
        let _ = file.and_then(|mut file| file.write_all(text.as_bytes()));
    }

    fn notify(&self, notice: Notice) {
        (self.output)(notice);
    }
}

impl CommitStream for Follower {
    fn next_event(&mut self) -> Result<Option<FollowEvent>, FollowError> {
        Follower::next_event(self, POLL)
    }

    fn damaged_server(&self) -> Option<&str> {
        Follower::damaged_server(self)
    }
}
