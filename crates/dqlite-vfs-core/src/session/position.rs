//! A session's part in reads from the local node: it makes their position requests, and continues them if the node cannot.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_wire::{Access, PageSet, Witness};

use super::{LeaderSession, is_leader_lost};
use crate::base::error::VfsError;
use crate::local::node::Positions;
use crate::pages::Pages;
use crate::pages::version::Version;
use crate::stubs::target::Target;

/// How long a position request searches for a leader. After that the transaction falls back to the leader,
/// which involves the full search and reports any error.
const SEARCH: Duration = Duration::from_secs(1);

impl Positions for LeaderSession {
    fn target(&self) -> &Target {
        &self.target
    }

    fn ask_position(&mut self, witness: Option<Witness>) -> Option<(Version, &str)> {
        self.leave_parents_connection();
        self.borrow_connection(true);
        // The leader keeps only one version for a connection.
        self.expire();
        let set = self.request_position(witness).or_else(|| {
            let connection =
                self.recycle_connection(true).or_else(|| self.dialer.connect_once(SEARCH).ok())?;
            self.current.forget();
            self.set_connection(connection);
            self.leader.shared = Some(Arc::default());
            self.request_position(witness)
        })?;
        let version = Version::from(&set);
        self.leader.leadership = Some(version.leadership());
        self.leader.position = Some(set);
        Some((version, self.leader()))
    }

    /// Also ends the use of a shared connection, whatever it was borrowed for.
    fn release_position(&mut self) {
        if self.leader.position.take().is_some() {
            self.release_version();
        }
        self.return_connection();
    }
}

impl LeaderSession {
    /// Continues a local read on the version that the leader has kept for it. False if there is none.
    pub fn continue_at_position(&mut self) -> bool {
        let Some(set) = self.leader.position.take() else { return false };
        if !self.is_own() {
            return false;
        }
        self.current.forget();
        self.access = Access::Read;
        self.leader.is_pinned = true;
        self.advance(&set, Pages::new());
        true
    }

    /// Continues a read that began on the local node, if its version is still the leader's.
    pub fn continue_read(&mut self, local: &Version) -> Result<(), VfsError> {
        self.begin(Access::Read, Duration::ZERO)?;
        if self.current.get().is_some_and(|version| version.matches(local)) {
            return Ok(());
        }
        self.release();
        self.forecast.handle_conflict(Instant::now());
        Err(self.overtaken())
    }

    /// After `None`, the session has no connection.
    fn request_position(&mut self, witness: Option<Witness>) -> Option<PageSet> {
        match self.connection.ask_position(witness)? {
            Ok(set) => return Some(set),
            Err(error) if is_leader_lost(&error) => self.leave_leader(),
            Err(_) => self.drop_connection(),
        }
        None
    }
}
