//! The links of one connection to the node, one for each database that it has read lately. So a process that reads many
//! databases takes no more of the node's descriptors and threads than one that reads a single one.

use std::time::Duration;

use super::link::Link;
use super::replica::SharedReplica;

/// One transaction at a time uses a set.
pub struct LinkSet {
    current: Link,
    /// The remaining links, least recently used first.
    others: Vec<Link>,
}

impl LinkSet {
    pub fn new(first: Link) -> Self {
        Self { current: first, others: Vec::new() }
    }

    /// The link of the open transaction, or of the last one.
    pub fn current(&mut self) -> &mut Link {
        &mut self.current
    }

    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.current.set_timeout(timeout);
        self
    }

    /// Lets a node that is short of descriptors close the connection.
    pub fn mark_spare(&self) {
        self.current.pin_state().mark_spare();
    }

    /// Undoes [`Self::mark_spare`]. Returns false if the node has already closed the connection.
    pub fn try_reclaim(&self) -> bool {
        self.current.pin_state().try_reclaim()
    }

    /// Whether a link has this database open, or no database is open yet.
    pub fn suits(&self, database: &str) -> bool {
        self.current_suits(database) || self.find(database).is_some()
    }

    /// Begins a transaction on the database's link, or else on a new one, or else on the oldest.
    pub fn begin(&mut self, node: &SharedReplica, database: &str) {
        if !self.current_suits(database)
            && let Some(mut next) = self.take_other(database)
        {
            next.take_over_from(&mut self.current);
            self.others.push(std::mem::replace(&mut self.current, next));
        }
        self.current.begin(node, database);
    }

    fn take_other(&mut self, database: &str) -> Option<Link> {
        if let Some(at) = self.find(database) {
            return Some(self.others.remove(at));
        }
        let new = self.current.on_lane(self.others.len() + 1);
        if new.is_none() && !self.others.is_empty() {
            return Some(self.others.remove(0));
        }
        new
    }

    fn current_suits(&self, database: &str) -> bool {
        self.current.database().is_none_or(|open| open == database)
    }

    fn find(&self, database: &str) -> Option<usize> {
        self.others.iter().position(|link| link.database() == Some(database))
    }
}
