//! The run of an embedded node for which a link was made. A connection to the leader outlives a follower, and the next
//! node at the same path may belong to another cluster.

use dqlite_access::file::AccessFile;

use super::Link;
use crate::host;
use crate::target::Target;
use crate::trouble::Trouble;

pub(super) struct NodeRun {
    /// The random name of its access socket; empty for a target with servers, and `None` while no node runs.
    name: Option<String>,
    /// [`host::starts`] before the name was read.
    starts: u64,
}

impl NodeRun {
    pub(super) fn of(target: &Target) -> Self {
        let (starts, read) = (host::starts(), |directory| Some(AccessFile::read(directory).ok()?.0.socket));
        Self { starts, name: target.directory.as_deref().map_or(Some(String::new()), read) }
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.name.is_some() && self.name == other.name
    }
}

impl Link {
    /// Between transactions: gives up the connection if this process has started another node at the path since.
    pub fn leave_earlier_node(&mut self) -> Result<(), Trouble> {
        if self.run.starts != host::starts() {
            let run = NodeRun::of(&self.target);
            if !run.is_same_as(&self.run) {
                *self = Self { counts: self.counts, ..Self::new(&self.target, std::process::id())? };
            }
            self.run = run;
        }
        Ok(())
    }
}
