//! Admission of connections: clients must not take the file descriptors that the log and other nodes need.
//!
//! The system gives a new socket the lowest free descriptor. So its number shows whether it comes from the
//! reserve at the top, whatever else in the process has the lower ones: the program, its proxies, or further
//! nodes.
//!
//! A connection beyond the limits is not closed at once, since only its first request distinguishes a client
//! from another node. It is an overflow connection: it opens no database, and newer ones replace it.

use std::os::fd::{AsRawFd, BorrowedFd};

use super::Stream;
use crate::base::limits::{
    CONNECTIONS_MAX, OVERFLOW_CONNECTIONS_MAX, is_reserved_descriptor, reserved_descriptors,
};
use crate::platform;

/// A new connection is beyond the limits.
#[derive(Debug, PartialEq, Eq)]
pub struct Overflow {
    /// A description of the limit, for the client and the log.
    pub reason: String,
    /// How many such connections may be open.
    pub kept_max: usize,
}

impl Overflow {
    /// Checks a new connection against the limits, given `open` other connections. The program may change its
    /// limit at any time.
    pub fn of(stream: &Stream, open: usize) -> Option<Self> {
        let limit = platform::descriptor_limit();
        Self::at(stream.fd().as_raw_fd().unsigned_abs().into(), limit, open)
    }

    fn at(descriptor: u64, limit: u64, open: usize) -> Option<Self> {
        let reserved = reserved_descriptors(limit);
        let reason = if is_reserved_descriptor(descriptor, limit) {
            format!(
                "too many connections: the process may have {limit} file descriptors (RLIMIT_NOFILE), and the last \
                 {reserved} are reserved for the log and other nodes"
            )
        } else if open >= CONNECTIONS_MAX {
            format!("too many connections: a node serves at most {CONNECTIONS_MAX}")
        } else {
            return None;
        };
        let kept_max = usize::try_from(reserved / 8).unwrap_or(usize::MAX).clamp(1, OVERFLOW_CONNECTIONS_MAX);
        Some(Self { reason, kept_max })
    }
}

/// Whether a new socket's descriptor is close to the reserved range. Optional connections are then closed,
/// before an essential one has to be refused.
pub fn is_near_reserve(socket: BorrowedFd<'_>) -> bool {
    is_near_reserve_at(socket.as_raw_fd().unsigned_abs().into(), platform::descriptor_limit())
}

fn is_near_reserve_at(descriptor: u64, limit: u64) -> bool {
    is_reserved_descriptor(descriptor + reserved_descriptors(limit) / 4, limit)
}

#[cfg(test)]
mod tests {
    use super::{CONNECTIONS_MAX, Overflow, is_near_reserve_at};

    #[test]
    fn optional_connections_give_way_before_the_reserve_begins() {
        assert_eq!(
            [863, 864, 1023].map(|descriptor| is_near_reserve_at(descriptor, 1024)),
            [false, true, true]
        );
        assert!(!is_near_reserve_at(70_000, u64::MAX));
    }

    #[test]
    fn clients_get_neither_the_last_descriptors_nor_more_than_the_most_connections() {
        for (limit, first_reserved, kept_max) in [(1024, 896, 16), (256, 192, 8), (16, 12, 1)] {
            assert_eq!(Overflow::at(first_reserved - 1, limit, 0), None);
            assert_eq!(Overflow::at(first_reserved, limit, 0).unwrap().kept_max, kept_max);
        }
        assert_eq!(Overflow::at(70_000, u64::MAX, CONNECTIONS_MAX - 1), None);
        let refused = Overflow::at(70_000, u64::MAX, CONNECTIONS_MAX).unwrap();
        let most = if usize::BITS == 32 { 8192 } else { 65536 };
        assert_eq!(refused.reason, format!("too many connections: a node serves at most {most}"));
    }
}
