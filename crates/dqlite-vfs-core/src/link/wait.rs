//! `PRAGMA dqlite_wait`, which the leader answers. It has a connection of its own, so the link's timer can still give
//! back a write lock meanwhile.

use std::sync::atomic::Ordering;
use std::time::Instant;

use dqlite_wire::{Connection, Error, Value};

use super::connect::{PAUSE, is_another_leaders};
use super::{COMMITS, Link};
use crate::trouble::Trouble;

/// The connection of a link's waits, with the process that made it.
pub(super) struct WaitConnection(u32, Connection);

impl Link {
    /// The position of the database after the wait. `None` from a leader of an earlier release.
    pub fn wait(&mut self, argument: &str) -> Result<Option<i64>, Trouble> {
        let (mut argument, mut deadline) = (argument, None);
        loop {
            match self.ask_to_wait(argument) {
                Ok(position) => {
                    // With `stale`, the next read of any link would otherwise stay on its old version.
                    COMMITS.fetch_add(1, Ordering::AcqRel);
                    self.tell_own_node_of_wait();
                    return Ok(position);
                }
                Err(error)
                    if is_another_leaders(&error)
                        && !error.is_refusal_for_good()
                        && Instant::now()
                            < *deadline.get_or_insert_with(|| Instant::now() + self.target.connect) =>
                {
                    // The wait ends early: the next leader only tells the position.
                    argument = "0 0";
                    std::thread::sleep(PAUSE);
                }
                Err(error) => return Err(self.failed(error.into())),
            }
        }
    }

    fn ask_to_wait(&mut self, argument: &str) -> Result<Option<i64>, Error> {
        let pid = std::process::id();
        let mut leader = match self.waits.take() {
            Some(WaitConnection(owner, leader)) if owner == pid => leader,
            _ => self.cluster.leader(self.target.connect).and_then(|leader| self.open_on(leader))?,
        };
        let sql = format!("PRAGMA dqlite_wait('{}')", argument.replace('\'', "''"));
        let row = leader.query(&sql)?.next_row()?;
        self.waits = Some(WaitConnection(pid, leader));
        Ok(if let Some([Value::Integer(position)]) = row.as_deref() { Some(*position) } else { None })
    }
}
