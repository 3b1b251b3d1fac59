//! Requests for a node's typed report.

use dqlite_formats::protocol::report::Report;
use dqlite_formats::protocol::{Request, extension, response};

use crate::connection::Connection;
use crate::error::Error;

impl Connection {
    /// The server's state. It is empty for a server of the C library, which has no such request.
    pub fn node_report(&mut self) -> Result<Report, Error> {
        self.checked_report(0)
    }

    /// The same, after the server has started these [checks](dqlite_formats::protocol::report::check).
    pub fn checked_report(&mut self, checks: u64) -> Result<Report, Error> {
        if !self.has_extensions()? {
            return Ok(Report::default());
        }
        let answer = self.ask_shortly(Request::CheckedReport { checks }, response::REPORT)?;
        let items = self.decoded(extension::decode_report(&answer.body))?;
        let text = String::from_utf8_lossy;
        Ok(items.into_iter().map(|(name, value)| (text(name), text(value))).collect())
    }
}
