//! What a TLS front end tells the library behind it. The caller does the I/O.

use dqlite_formats::protocol::front_end::{self, encode_restricted, encode_restriction};
use dqlite_formats::protocol::{Request, Response, VERSION};

use super::{Expiry, Limits};

/// The first word of a connection.
pub const HELLO: [u8; 8] = VERSION.to_le_bytes();

/// The first bytes to send on a new connection to the library, and the exact response that means success. A failure
/// response is longer and has different bytes.
#[derive(Debug)]
pub struct Exchange {
    pub request: Vec<u8>,
    pub confirmation: Vec<u8>,
}

impl Exchange {
    /// Reduces the rights of the connection to `limits`.
    pub fn restrict(limits: &Limits) -> Self {
        let body = &encode_restriction(limits.databases().iter(), limits.is_read_only());
        Self::new(Request::Restrict { body }, encode_restricted())
    }

    /// Gives the library the dates for its reports and metrics.
    pub fn expiry(expiry: Expiry) -> Self {
        let dates = [expiry.certificate, expiry.ca.unwrap_or(0), expiry.renew_by];
        let [certificate, ca, renew_by] = dates.map(|at| at.try_into().unwrap_or(0));
        Self::new(Request::Expiry(front_end::Expiry { certificate, ca, renew_by }), Response::Empty.encode())
    }

    fn new(request: Request<'_>, confirmation: Vec<u8>) -> Self {
        // Encoding succeeds, since both requests are far below the maximum message length.
        Self { request: [&HELLO[..], &request.encode().unwrap_or_default()].concat(), confirmation }
    }
}
