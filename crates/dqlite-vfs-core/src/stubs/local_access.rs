//! The way to an embedded node from a program that does not embed it, as under `dqlite-run`.

use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dqlite_os::access::{caller, stored_members};
use dqlite_wire::{Cluster, Connector, Socket, Stream, prepare_client};

/// The cluster of the node that runs in the directory.
pub fn cluster(directory: &Path) -> io::Result<Cluster> {
    let stopped =
        || format!("no node runs in {}: start the program that embeds the node", directory.display());
    let own = caller::open(directory)?.ok_or_else(|| io::Error::other(stopped()))?.1.address;
    // A spare cannot name the others itself.
    let others = stored_members::read(directory).into_iter().map(|it| it.0).filter(|it| *it != own);
    let servers: Vec<_> = std::iter::once(own.clone()).chain(others).collect();
    Ok(Cluster::new(Arc::new(Dialer { directory: directory.to_owned(), own }), &servers))
}

struct Dialer {
    directory: PathBuf,
    own: String,
}

impl Connector for Dialer {
    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        let socket = TcpStream::from(caller::connect(&self.directory, &self.own, address, timeout)?);
        // A Unix socket has no IP address, and no options of TCP.
        if socket.local_addr().is_ok() {
            prepare_client(&socket)?;
        }
        Ok(Box::new(Socket::from(socket)))
    }

    fn local_member(&self) -> Option<&str> {
        Some(&self.own)
    }
}
