//! The bodies of the requests that a TLS front end sends: RESTRICT and EXPIRY.

use std::collections::BTreeSet;

use crate::protocol::frame::{begin, finish};
use crate::protocol::request::DATABASE_NAME_BYTES_MAX;
use crate::protocol::{DecodeError, Reader, Writer};

pub use crate::protocol::request::{EXPIRY, RESTRICT};

/// The flag of RESTRICT that takes away the right to write.
const READ_ONLY: u64 = 1;

/// The maximum number of databases that RESTRICT can name.
pub const DATABASES_MAX: usize = 256;

/// What a restricted connection may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    pub databases: BTreeSet<Vec<u8>>,
    pub read_only: bool,
}

impl Restriction {
    /// Decodes the body of a message of type [`RESTRICT`].
    ///
    /// # Errors
    /// [`DecodeError`], also for an unknown flag: it would stand for a limit that is not enforced.
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader::new(body);
        let flags = at_most("flags", READ_ONLY, r.u64("flags")?)?;
        let count = r.count("databases", DATABASES_MAX as u64, 8)?;
        let name = |_| {
            let name = r.text("database")?;
            at_most("database", DATABASE_NAME_BYTES_MAX as u64, name.len() as u64).map(|_| name.to_vec())
        };
        Ok(Self { databases: (0..count).map(name).collect::<Result<_, _>>()?, read_only: flags == READ_ONLY })
    }

    /// The body of a message with this restriction.
    pub fn encode(&self) -> Vec<u8> {
        encode_restriction(self.databases.iter(), self.read_only)
    }
}

/// The body of RESTRICT, with the databases in this order.
pub fn encode_restriction(databases: impl ExactSizeIterator<Item: AsRef<[u8]>>, read_only: bool) -> Vec<u8> {
    let mut body = Writer::new();
    body.u64(if read_only { READ_ONLY } else { 0 }).u64(databases.len() as u64);
    for name in databases {
        body.text(name.as_ref());
    }
    body.into_bytes()
}

fn at_most(field: &'static str, max: u64, found: u64) -> Result<u64, DecodeError> {
    if found > max { Err(DecodeError::Range { field, max, found }) } else { Ok(found) }
}

/// The confirmation of a restriction. It has its own type, so only a server that enforces restrictions sends it.
pub fn encode_restricted() -> Vec<u8> {
    let mut message = begin();
    message.u64(0);
    finish(message, RESTRICT, 0).unwrap_or_default()
}

/// When the certificates of the node's front end expire, in seconds since 1970; 0 where there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    pub certificate: u64,
    /// The first expiry among the CAs that the certificate depends on.
    pub ca: u64,
    /// The time at which a renewal becomes urgent.
    pub renew_by: u64,
}

impl Expiry {
    pub(crate) fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { certificate: r.u64("certificate")?, ca: r.u64("ca")?, renew_by: r.u64("renew by")? })
    }
}
