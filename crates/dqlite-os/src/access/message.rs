//! The one request and the one answer on the access socket.
//!
//! The request is the token, the length of an address in two bytes (little-endian), and that address; an empty one
//! means the node itself. The answer is one byte. The length 65,534 without an address asks for [`REPLICA`], and
//! 65,533 for [`TURNS`].

use std::hint::black_box;
use std::io;
use std::os::fd::BorrowedFd;

use crate::platform;

/// The longest address that nodes accept from each other.
const ADDRESS_BYTES_MAX: usize = 4096;

/// In place of an address: the caller reads the node's databases, as [`crate::access::replica`] describes.
pub const REPLICA: &str = "\0replica";
const REPLICA_LENGTH: [u8; 2] = 65_534_u16.to_le_bytes();

/// In place of an address: the caller writes in the group commits of the program that embeds the node.
pub const TURNS: &str = "\0turns";
const TURNS_LENGTH: [u8; 2] = 65_533_u16.to_le_bytes();

/// The requests without an address, each with the length that stands for it.
const SERVICES: [(&str, [u8; 2]); 2] = [(REPLICA, REPLICA_LENGTH), (TURNS, TURNS_LENGTH)];

const TOKEN_BYTES: usize = 32;
const HEADER_BYTES: usize = TOKEN_BYTES + 2;
pub const REQUEST_BYTES_MAX: usize = HEADER_BYTES + ADDRESS_BYTES_MAX;

/// 128 random bits, in hexadecimal digits.
pub fn random_hex() -> io::Result<String> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    Ok(format!("{:032x}", u128::from_le_bytes(random)))
}

/// The secret. It has neither `Debug` nor `PartialEq`, so that it is not logged, or compared in variable time.
#[derive(Clone)]
pub struct AccessToken(String);

impl AccessToken {
    pub fn random() -> io::Result<Self> {
        random_hex().map(Self)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let is_valid = text.len() == TOKEN_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The request for a connection to `address`; `None` if that is too long.
    pub fn request(&self, address: &str) -> Option<Vec<u8>> {
        if let Some((_, length)) = SERVICES.iter().find(|(service, _)| *service == address) {
            return Some([self.0.as_bytes(), length].concat());
        }
        if address.len() > ADDRESS_BYTES_MAX {
            return None;
        }
        let len = u16::try_from(address.len()).ok()?;
        Some([self.0.as_bytes(), &len.to_le_bytes(), address.as_bytes()].concat())
    }

    /// The address and the length of the request that `bytes` begin with; `None` while it is incomplete. A part of a
    /// token is never compared, which would let a caller guess it byte by byte.
    pub fn check<'a>(&self, bytes: &'a [u8]) -> Option<Result<(&'a str, usize), AccessAnswer>> {
        let (token, rest) = bytes.split_first_chunk()?;
        if !self.matches(token) {
            return Some(Err(AccessAnswer::WrongToken));
        }
        let (len, rest) = rest.split_first_chunk()?;
        if let Some((service, _)) = SERVICES.into_iter().find(|(_, length)| length == len) {
            return Some(Ok((service, HEADER_BYTES)));
        }
        let len = usize::from(u16::from_le_bytes(*len));
        let address = if len > ADDRESS_BYTES_MAX { None } else { str::from_utf8(rest.get(..len)?).ok() };
        Some(address.map(|address| (address, HEADER_BYTES + len)).ok_or(AccessAnswer::NotAMember))
    }

    /// Compares in constant time: `black_box` keeps the compiler from ending at the first difference.
    fn matches(&self, given: &[u8; TOKEN_BYTES]) -> bool {
        self.0.bytes().zip(given).fold(0, |differences, (a, b)| black_box(differences | (a ^ b))) == 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum AccessAnswer {
    /// The client protocol follows on this connection.
    Served = b'=',
    /// A connected descriptor comes with this byte.
    Passed = b'+',
    WrongUser = b'U',
    WrongToken = b'T',
    NotAMember = b'M',
    /// The connect function has failed.
    Unreachable = b'C',
    /// A limit is reached, or the node stops.
    Busy = b'B',
}

impl AccessAnswer {
    pub fn decode(byte: u8) -> Option<Self> {
        use AccessAnswer::{Busy, NotAMember, Passed, Served, Unreachable, WrongToken, WrongUser};
        let all = [Served, Passed, WrongUser, WrongToken, NotAMember, Unreachable, Busy];
        all.into_iter().find(|answer| *answer as u8 == byte)
    }

    pub fn send(self, caller: BorrowedFd<'_>) {
        // One byte always fits a new socket's buffer, so this fails only if the caller has disconnected.
        let _ = platform::send(caller, &[self as u8]);
    }
}
