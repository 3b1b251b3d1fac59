//! Activity: what the clients of one node run, and the cancellation of one of them.

use std::time::Instant;

use dqlite_formats::protocol::activity::{Activity, CancelOutcome, OFFERED};
use dqlite_formats::protocol::request::{ACTIVITY, CANCEL};
use dqlite_formats::protocol::{Request, extension};

use crate::codec::answer;
use crate::connection::Connection;
use crate::error::{Error, code};

impl Connection {
    /// Whether the server knows [`Self::activity`] and [`Self::cancel`]. Others must not be sent these.
    pub fn offers_activity(&mut self) -> Result<bool, Error> {
        let answer = self.ask_shortly(Request::Client { id: extension::ASK }, answer::WELCOME)?;
        Ok(self.decoded(extension::decode_offers(&answer.body))? & OFFERED != 0)
    }

    /// The active connections, and what else the flags ask for.
    pub fn activity(&mut self, flags: u64) -> Result<Activity, Error> {
        let answer = self.ask(Request::Activity { flags }.encode(), ACTIVITY)?;
        self.decoded(Activity::decode(&answer.body))
    }

    /// Stops a connection's statement and rolls its transaction back. `None`: the server has no such connection.
    pub fn cancel(&mut self, id: u64, deadline: Instant) -> Result<Option<CancelOutcome>, Error> {
        self.set_deadline(deadline);
        match self.ask_now(Request::Cancel { id }.encode(), CANCEL) {
            Err(Error::Refused { code: code::NOT_FOUND, .. }) => Ok(None),
            answer => self.decoded(CancelOutcome::decode(&answer?.body)).map(Some),
        }
    }
}
