//! Requests that inspect one node: its report, its clients' activity, and the verification of its data.

use std::time::Instant;

use dqlite_formats::protocol::activity::{self, Activity, CancelOutcome};
use dqlite_formats::protocol::report::Report;
use dqlite_formats::protocol::request::{ACTIVITY, CANCEL, VERIFY};
use dqlite_formats::protocol::verify::{VerifyRequest, VerifyResponse};
use dqlite_formats::protocol::{Request, extension};

use crate::codec::answer;
use crate::connection::Connection;
use crate::error::{Error, code};

impl Connection {
    /// The server's state. It is empty for a server of the C library, which has no such request.
    pub fn node_report(&mut self) -> Result<Report, Error> {
        self.checked_report(0)
    }

    /// Like [`Self::node_report`], but the server first starts these [checks](dqlite_formats::protocol::report::check).
    pub fn checked_report(&mut self, checks: u64) -> Result<Report, Error> {
        if !self.has_extensions()? {
            return Ok(Report::default());
        }
        let answer = self.ask_with_timeout(Request::CheckedReport { checks }, answer::REPORT)?;
        let items = self.decoded(extension::decode_report(&answer.body))?;
        let text = String::from_utf8_lossy;
        let report = items.into_iter().map(|(name, value)| (text(name), text(value))).collect();
        self.note_report(&report);
        Ok(report)
    }

    /// Whether the server supports [`Self::activity`] and [`Self::cancel`]. Call them only if it does.
    pub fn offers_activity(&mut self) -> Result<bool, Error> {
        self.offers(activity::OFFERED)
    }

    /// Lists the active connections, plus any details that `flags` requests.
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

    /// Starts a task, or asks for its state. A server of the C library has no such request.
    pub fn verify(&mut self, request: &VerifyRequest) -> Result<VerifyResponse, Error> {
        let answer = self.ask(Request::Verify { body: &request.encode() }.encode(), VERIFY)?;
        self.decoded(VerifyResponse::decode(&answer.body))
    }
}
