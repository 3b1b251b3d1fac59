//! Dials to peers: one thread each, since the program's connect function may block indefinitely.

use std::io::{self, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::limits::{PEER_DIALS_MAX, STRANGER_DIALS_MAX};
use crate::base::{NodeId, lock};
use crate::codec::identity::{self, ClusterIdentity};
use crate::codec::peer::{TakesParts, encode_connect, with_offer, with_receiver};
use crate::platform;
use crate::runtime::net::connector::Connector;
use crate::runtime::net::dial_order::DialPurpose;
use crate::runtime::os::spare::SpareThreads;
use crate::runtime::os::threads::{Call, Calls};

/// Timeout for writing the opening bytes: they fit the buffer of any socket.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

/// Spare threads: a dial to a dead machine, or a snapshot that is being sent, leaves one for the other peers.
const SPARE_THREADS: usize = 2;

/// Running dials.
#[derive(Clone)]
pub struct Dials {
    connector: Connector,
    /// What the first bytes of a connection say: id and address of this node, and the identity of its cluster.
    own: (NodeId, Arc<str>),
    identity: Arc<Mutex<Option<ClusterIdentity>>>,
    /// Whether the opening bytes offer this library's extensions after the identity.
    offers: bool,
    takes_parts: TakesParts,
    calls: Calls,
    spare: SpareThreads,
}

impl Dials {
    /// Dials of the node with this id and address.
    pub fn new(connector: Connector, id: NodeId, address: &str, takes_parts: TakesParts) -> Self {
        let (identity, calls, spare) = Default::default();
        Self { connector, own: (id, address.into()), identity, offers: true, takes_parts, calls, spare }
    }

    /// Adds spare threads, so that dials still work at the thread limit: an election needs new connections.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub fn with_spare_threads(self) -> io::Result<Self> {
        Ok(Self { spare: SpareThreads::start(SPARE_THREADS)?, ..self })
    }

    /// Sets the cluster identity that new connections announce.
    #[must_use]
    pub fn of(self, identity: Option<&ClusterIdentity>) -> Self {
        self.set_identity(identity.cloned());
        self
    }

    /// A clone that offers no extensions, for connections on which no answer is read.
    pub fn without_offer(&self) -> Self {
        Self { offers: false, ..self.clone() }
    }

    /// The identity that new connections begin with.
    pub fn identity(&self) -> Option<ClusterIdentity> {
        lock(&self.identity).clone()
    }

    /// Sets the identity for all clones.
    pub fn set_identity(&self, identity: Option<ClusterIdentity>) {
        *lock(&self.identity) = identity;
    }

    /// Connects to node `to` on a new thread. At its end it calls `report` with a non-blocking socket, on
    /// which the opening bytes are written. If the peer is a cluster `member`, a higher limit on concurrent dials
    /// applies.
    ///
    /// # Errors
    /// No thread can be started, too many dials are running, or the node is stopping.
    pub fn start(
        &self,
        (to, address): (NodeId, String),
        member: bool,
        report: impl FnOnce(Result<OwnedFd, String>) + Send + 'static,
    ) -> io::Result<()> {
        let call = self.calls.begin(if member { PEER_DIALS_MAX } else { STRANGER_DIALS_MAX })?;
        let dials = self.clone();
        self.spare.run("dqlite-dial", move || {
            if call.is_stopped() {
                return;
            }
            let result = catch_unwind(AssertUnwindSafe(|| dials.connect(to, &address, &call)))
                .unwrap_or_else(|_| Err("the connect function panicked".to_owned()));
            // The program's function has returned; a stop need not wait for the rest.
            drop(call);
            report(result);
        })?;
        Ok(())
    }

    fn connect(&self, to: NodeId, address: &str, call: &Call) -> Result<OwnedFd, String> {
        let socket = self.connector.connect_for(DialPurpose::Peer, address, || !call.is_stopped());
        let socket = socket.map_err(|error| error.to_string())?;
        self.open(socket, to).map_err(|error| format!("the opening bytes could not be written: {error}"))
    }

    fn open(&self, socket: OwnedFd, to: NodeId) -> io::Result<OwnedFd> {
        // `TcpStream` also works for sockets of other families, since the system calls are the same.
        let mut stream = TcpStream::from(socket);
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(OPENING_TIMEOUT))?;
        let (id, address) = &self.own;
        let (word, plain) = encode_connect(*id, address);
        let known = self.identity().map(|identity| identity::encode_connect(&identity, *id, address));
        let offers = self.offers && known.is_some();
        let connect = self.takes_parts.added_to(with_receiver(known.unwrap_or(plain), to));
        let connect = if offers { with_offer(connect) } else { connect };
        // Use two writes, as the C library does.
        write_without_sigpipe(&mut stream, &word)?;
        write_without_sigpipe(&mut stream, &connect)?;
        stream.set_nonblocking(true)?;
        Ok(stream.into())
    }

    /// Prevents further dials.
    pub fn close(&self) {
        self.spare.end();
        self.calls.close();
    }

    /// Prevents further dials, and waits up to `patience` for running connect functions.
    pub fn stop(&self, patience: Duration) {
        self.close();
        self.calls.stop(patience);
    }
}

/// Writes all bytes, without ever raising SIGPIPE.
fn write_without_sigpipe(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
    struct Quiet<'a>(&'a TcpStream);
    impl Write for Quiet<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(platform::send(self.0.as_fd(), bytes)?)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    Quiet(stream).write_all(bytes)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use crossbeam_channel::{bounded, unbounded};

    use super::Dials;
    use crate::base::NodeId;
    use crate::runtime::net::connector::{Connector, NO_CONNECTION};

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn dials(connector: Connector) -> Dials {
        Dials::new(connector, NodeId(1), "127.0.0.1:21301", super::TakesParts::Never)
    }

    /// As captured from a C node with this id and address, plus two words for the receiver.
    const OPENING: [u8; 56] = *b"\x01\0\0\0\0\0\0\0\x05\0\0\0\x0b\0\0\0\x01\0\0\0\0\0\0\x00127.0.0.1:21301\0to node 2\0\0\0\0\0\0\0";

    fn result_of(dials: &Dials, address: &str) -> Result<OwnedFd, String> {
        let (report, reported) = bounded(1);
        dials
            .start((NodeId(2), address.to_owned()), true, move |result| report.send(result).unwrap())
            .unwrap();
        reported.recv_timeout(TIMEOUT).unwrap()
    }

    #[test]
    fn a_connection_begins_with_the_bytes_of_a_c_node_and_the_receiver() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dials = dials(Connector::default());
        let socket = result_of(&dials, &listener.local_addr().unwrap().to_string()).unwrap();
        let mut found = [0; OPENING.len()];
        listener.accept().unwrap().0.read_exact(&mut found).unwrap();
        assert_eq!(found, OPENING);
        let flags = rustix::fs::fcntl_getfl(&socket).unwrap();
        assert!(flags.contains(rustix::fs::OFlags::NONBLOCK));
    }

    #[test]
    fn sockets_of_the_programs_function_may_be_of_any_family_and_mode() {
        let (near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        let given = OwnedFd::from(near);
        let dials = dials(Connector::new(move |address| {
            assert_eq!(address, "anywhere");
            given.try_clone().map_err(|_| 1)
        }));
        result_of(&dials, "anywhere").unwrap();
        let mut found = [0; OPENING.len()];
        far.read_exact(&mut found).unwrap();
        assert_eq!(found, OPENING);
    }

    #[test]
    fn what_fails_is_reported_with_its_reason() {
        let refusing = dials(Connector::new(|_| Err(NO_CONNECTION)));
        assert_eq!(
            result_of(&refusing, "a").unwrap_err(),
            "the node is down or unreachable, or refused the connection"
        );
        let panicking = dials(Connector::new(|_| std::panic::resume_unwind(Box::new("planned"))));
        assert_eq!(result_of(&panicking, "a").unwrap_err(), "the connect function panicked");
        let (near, far) = UnixStream::pair().unwrap();
        drop(far);
        let given = OwnedFd::from(near);
        let closed = dials(Connector::new(move |_| given.try_clone().map_err(|_| 1)));
        let text = result_of(&closed, "a").unwrap_err();
        assert!(text.starts_with("the opening bytes could not be written: "), "{text}");
    }

    #[test]
    fn a_stop_waits_for_the_function_but_not_for_ever_and_nothing_begins_after_it() {
        let (entered, enter) = unbounded();
        let (leave, left) = bounded::<()>(0);
        let dials = dials(Connector::new(move |_| {
            entered.send(()).unwrap();
            // Ends when the test drops its side.
            left.recv().map_or(Err(NO_CONNECTION), |()| Err(NO_CONNECTION))
        }));
        let (report, reported) = bounded(1);
        dials
            .start((NodeId(2), "a".to_owned()), true, move |result| report.send(result.is_err()).unwrap())
            .unwrap();
        enter.recv_timeout(TIMEOUT).unwrap();
        dials.stop(Duration::from_millis(1));
        assert!(dials.start((NodeId(2), "a".to_owned()), true, |_| {}).is_err());
        drop(leave);
        dials.stop(TIMEOUT);
        assert_eq!(dials.calls.running(), 0);
        assert!(reported.recv_timeout(TIMEOUT).unwrap());
    }

    #[test]
    fn attempts_to_reach_strangers_leave_room_for_members() {
        let (leave, left) = bounded::<()>(0);
        let dials =
            dials(Connector::new(move |_| left.recv().map_or(Err(NO_CONNECTION), |()| Err(NO_CONNECTION))));
        let begun = |member| {
            (0..100).filter(|_| dials.start((NodeId(2), "a".to_owned()), member, |_| {}).is_ok()).count()
        };
        assert_eq!(begun(false), super::STRANGER_DIALS_MAX);
        assert_eq!(begun(true), super::PEER_DIALS_MAX - super::STRANGER_DIALS_MAX);
        drop(leave);
        dials.stop(TIMEOUT);
        assert_eq!(dials.calls.running(), 0);
    }
}
