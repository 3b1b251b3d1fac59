//! A bound socket, together with the file or second socket that its address needs.

use std::iter;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::SocketFile;

/// A close-on-exec, non-blocking socket that has an address. Dropping it frees the address.
#[derive(Debug)]
pub struct BoundSocket {
    /// Dropped before the socket: once that is closed, another process may replace the file.
    pub(super) file: Option<SocketFile>,
    pub(super) socket: OwnedFd,
    /// An abstract socket of the same name, beside a socket file.
    pub(super) alias: Option<OwnedFd>,
    /// The `NAME` of `@NAME`; `None` for an IP address.
    pub(super) name: Option<Vec<u8>>,
}

impl BoundSocket {
    /// Wraps a socket that is bound to an IP address.
    pub fn of_ip(socket: OwnedFd) -> Self {
        Self { file: None, socket, alias: None, name: None }
    }

    /// The `NAME` of `@NAME`; `None` for an IP address.
    pub fn local_name(&self) -> Option<&[u8]> {
        self.name.as_deref()
    }

    /// The descriptors on which connections arrive.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        iter::once(&self.socket).chain(&self.alias).map(AsFd::as_fd)
    }

    /// Removes the socket file, if there is one. Returns the name if an abstract socket still has it.
    pub fn keep_abstract_name(&mut self) -> Option<&[u8]> {
        let had_file = self.file.take().is_some();
        if had_file && self.alias.is_none() { None } else { self.name.as_deref() }
    }
}

impl AsFd for BoundSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
