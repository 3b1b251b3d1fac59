//! Admission by user: a loopback port that serves only root and the node's user, who can read the node's files anyway.

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;

use mio::net::TcpStream;
use rustix::io::Errno;

use super::Stream;
use crate::codec::client::{Response, code};
use crate::platform::{self, TcpOwners};

/// Refused connections stay open until this many newer ones have come. If they were closed at once, the client's first
/// request would fail with a reset, and it would never read the reason.
const REFUSED_MAX: usize = 16;

const SHORTAGES: [Errno; 4] = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];

#[derive(Debug)]
pub struct OwnUser {
    owners: TcpOwners,
    refused: VecDeque<Stream>,
}

impl OwnUser {
    /// For the socket that listens at this address. `None`, after a warning, if the system cannot tell who connects.
    ///
    /// # Errors
    /// Descriptors or memory are short, which is no reason to admit everyone.
    pub fn new(listening: SocketAddr) -> io::Result<Option<Self>> {
        match TcpOwners::open(listening) {
            Ok(owners) => Ok(Some(Self { owners, refused: VecDeque::new() })),
            Err(error) if Errno::from_io_error(&error).is_some_and(|it| SHORTAGES.contains(&it)) => {
                Err(error)
            }
            Err(error) => {
                log::warn!(
                    "all users of this machine can connect to {listening}, since the system does not tell who they are: {error}"
                );
                Ok(None)
            }
        }
    }

    /// Returns the stream if its client may connect. Any other client is told why not, and none of its bytes is read.
    pub fn admit(&mut self, stream: Stream) -> Option<Stream> {
        let Stream::Tcp(tcp) = &stream else { return Some(stream) };
        // The program may have changed its user since the start.
        let own = rustix::process::geteuid().as_raw();
        let found = match self.owner(tcp) {
            Ok(Some(user)) if user == own || user == 0 => return Some(stream),
            Ok(Some(user)) => format!("user {user}"),
            Ok(None) | Err(_) => "a connection of unknown origin".to_owned(),
        };
        let text = format!(
            "expected root or the node's user {own}, found {found}: to admit others, start the node with --cert and \
             --key, or with --insecure"
        );
        log::debug!("a client was rejected: {text}");
        let failure = Response::Failure { code: code::NOT_AUTHORIZED, text: text.as_bytes() }.encode();
        // A new socket has room for this. If either call fails, the client has gone.
        if platform::send(tcp.as_fd(), &failure).is_ok() && tcp.shutdown(Shutdown::Write).is_ok() {
            if self.refused.len() == REFUSED_MAX {
                self.refused.pop_front();
            }
            self.refused.push_back(stream);
        }
        None
    }

    fn owner(&mut self, tcp: &TcpStream) -> io::Result<Option<u32>> {
        self.owners.owner(tcp.peer_addr()?, tcp.local_addr()?)
    }
}
