//! Where the relay listens or connects: an address on loopback, perhaps of another network namespace.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use mio::net::{TcpListener, TcpStream};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// `IP:PORT`, or `IP:PORT@FILE` for the namespace that this file stands for.
pub struct Place {
    address: SocketAddr,
    /// The namespace of the address, and that of the relay, to come back to.
    namespaces: Option<(File, File)>,
}

impl Place {
    pub fn parse(text: &str) -> io::Result<Self> {
        let (address, file) =
            text.split_once('@').map_or((text, None), |(address, file)| (address, Some(file)));
        let address = address.parse().ok().filter(|address: &SocketAddr| address.ip().is_loopback());
        let address =
            address.ok_or_else(|| io::Error::other(format!("IP:PORT on loopback expected, found {text}")))?;
        let open = |file: &str| File::open(file).map_err(|error| about(file, &error));
        let namespaces = match file {
            Some(file) => Some((open(file)?, open("/proc/self/ns/net")?)),
            None => None,
        };
        Ok(Self { address, namespaces })
    }

    pub fn listen(&self) -> io::Result<TcpListener> {
        self.within(TcpListener::bind)?.map_err(|error| about(self.address, &error))
    }

    /// A connection, unless it is refused: on loopback that is known at once.
    pub fn connect(&self) -> io::Result<Option<TcpStream>> {
        match self.within(TcpStream::connect)? {
            Ok(stream) => Ok(stream.take_error()?.is_none().then_some(stream)),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(None),
            Err(error) => Err(about(self.address, &error)),
        }
    }

    /// Makes a socket in the namespace. It stays there when the thread leaves.
    fn within<T>(&self, make: impl FnOnce(SocketAddr) -> T) -> io::Result<T> {
        let Some((there, home)) = &self.namespaces else { return Ok(make(self.address)) };
        let enter = |namespace: &File| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .map_err(|error| about(format!("the namespace of {}", self.address), &error.into()))
        };
        enter(there)?;
        let made = make(self.address);
        enter(home)?;
        Ok(made)
    }
}

fn about(what: impl Display, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{what}: {error}"))
}
