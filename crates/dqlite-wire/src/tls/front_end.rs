//! What a TLS front end tells the library behind it. The caller does the I/O.

use dqlite_protocol::restrict::READ_ONLY;
use dqlite_protocol::{VERSION, code};

use super::{Expiry, Limits};
use crate::codec::{Encoder, answer, request};

/// The first word of a connection.
pub const HELLO: [u8; 8] = VERSION.to_le_bytes();

/// The first bytes of a new connection to the library, and its only right answer. A failure is longer, and differs.
#[derive(Debug)]
pub struct Exchange {
    pub request: Vec<u8>,
    pub confirmation: Vec<u8>,
}

impl Exchange {
    /// Reduces the rights of the connection to `limits`.
    #[must_use]
    pub fn restrict(limits: &Limits) -> Self {
        let (flags, names) = (if limits.is_read_only() { READ_ONLY } else { 0 }, limits.databases());
        let head = Encoder::new(request::RESTRICT).u64(flags).u64(names.len() as u64);
        Self::new(names.iter().fold(head, |request, name| request.text(name)), answer::RESTRICTED)
    }

    /// Gives the library the dates for its reports and metrics.
    #[must_use]
    pub fn expiry(expiry: Expiry) -> Self {
        let dates = [expiry.certificate, expiry.ca.unwrap_or(0), expiry.renew_by];
        let add = |request: Encoder, at: i64| request.u64(at.try_into().unwrap_or(0));
        Self::new(dates.into_iter().fold(Encoder::new(request::EXPIRY), add), answer::EMPTY)
    }

    fn new(request: Encoder, answer: u8) -> Self {
        Self {
            request: [&HELLO[..], &short(request)].concat(),
            confirmation: short(Encoder::new(answer).u64(0)),
        }
    }
}

/// The failure that tells a client why the front end does not serve it.
#[must_use]
pub fn refusal(text: &str) -> Vec<u8> {
    short(Encoder::new(answer::FAILURE).u64(code::NOT_AUTHORIZED).text(text))
}

/// The bytes of a message that is far from the limit of a header.
fn short(message: Encoder) -> Vec<u8> {
    message.finish().unwrap_or_default()
}
