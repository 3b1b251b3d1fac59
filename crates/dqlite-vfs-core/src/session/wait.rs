//! `PRAGMA dqlite_wait`, which the leader answers. It has a connection of its own, so the session's timer can still give
//! back a write lock meanwhile.

use std::time::{Duration, Instant};

use dqlite_wire::{Connection, Error, Value};

use super::dialer::{Dialer, PAUSE, is_leader_lost};

/// The connection of a session's waits, with the process that made it.
#[derive(Default)]
pub struct WaitConnection(Option<(u32, Connection)>);

impl WaitConnection {
    /// The position of the database after the wait. `limit` is for finding a leader.
    pub fn wait(&mut self, dialer: &Dialer, limit: Duration, argument: &str) -> Result<i64, Error> {
        let mut argument = argument;
        let mut deadline = None;
        loop {
            match self.ask(dialer, limit, argument) {
                Err(error)
                    if is_leader_lost(&error)
                        && !error.is_refusal_for_good()
                        && Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + limit) =>
                {
                    // End the wait early: ask the new leader only for the current position.
                    argument = "0 0";
                    std::thread::sleep(PAUSE);
                }
                done => return done,
            }
        }
    }

    fn ask(&mut self, dialer: &Dialer, limit: Duration, argument: &str) -> Result<i64, Error> {
        let pid = std::process::id();
        let mut leader = match self.0.take() {
            Some((owner, leader)) if owner == pid => leader,
            _ => dialer.connect_once(limit)?,
        };
        let sql = format!("PRAGMA dqlite_wait('{}')", argument.replace('\'', "''"));
        let row = leader.query(&sql)?.next_row()?;
        self.0 = Some((pid, leader));
        match row.as_deref() {
            Some([Value::Integer(position)]) => Ok(*position),
            _ => Err(Error::Invalid(format!("dqlite_wait: expected a position, found {row:?}"))),
        }
    }
}
