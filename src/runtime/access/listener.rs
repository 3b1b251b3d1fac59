//! The access socket, as part of the event loop. It never blocks, and has no timer while nobody calls.
//!
//! Every local user can connect. Other users than root and the node's are closed at once. The rest wait in a short
//! queue until their request is complete; its bytes stay in the system's buffer until then.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::dialer::{AccessDialer, KnownMembers};
use super::file::AccessFile;
use super::message::{AccessAnswer, AccessToken, REPLICA, REQUEST_BYTES_MAX, TURNS};
use crate::base::Time;
use crate::platform::{self, peer_user};
use crate::runtime::net::listener::Listener;
use crate::runtime::net::{ACCEPT_RETRY, Acceptor, Stream};

/// Limit for callers without a complete request. A further caller replaces the oldest: a command sends its
/// request at once.
const WAITING_MAX: usize = 16;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// After this many callers the loop does its other work, and accepts the rest a moment later.
const ACCEPTS_PER_TURN: usize = 32;
const ACCEPT_PAUSE: Duration = Duration::from_millis(1);

/// A caller that this node serves from now on.
pub enum AdmittedCaller {
    Client(Stream),
    /// A process that reads the node's databases.
    Reader(Stream),
    /// A process that wants to write in the group commits of the program.
    Writer(Stream),
}

/// The listening socket, and the callers that have not shown the token yet.
pub struct AccessListener {
    acceptor: Acceptor,
    /// Listens at the socket file, if there is one.
    file_socket: Option<OwnedFd>,
    /// The one `mio` token under which all these sockets are registered.
    poll_token: Token,
    token: AccessToken,
    user: u32,
    dialer: AccessDialer,
    /// Callers with an incomplete request and their deadlines, oldest first.
    waiting: VecDeque<(Stream, Time)>,
    accept_again: Option<Time>,
}

impl AccessListener {
    pub(super) fn bind(
        file: &AccessFile,
        dialer: AccessDialer,
        registry: &Registry,
        poll_token: Token,
    ) -> io::Result<Self> {
        let listener = Listener::bind(format!("@{}", file.socket).as_bytes()).map_err(io::Error::other)?;
        listener.listen().map_err(io::Error::other)?;
        let mut acceptor = Acceptor::from(listener);
        registry.register(acceptor.source(), poll_token, Interest::READABLE)?;
        let token = file.token.clone();
        let user = rustix::process::geteuid().as_raw();
        let waiting = VecDeque::with_capacity(WAITING_MAX);
        Ok(Self { acceptor, file_socket: None, poll_token, token, user, dialer, waiting, accept_again: None })
    }

    /// Also listens at a socket file, with the same checks of callers.
    pub fn add_file_socket(&mut self, socket: OwnedFd, registry: &Registry) {
        match registry.register(&mut SourceFd(&socket.as_raw_fd()), self.poll_token, Interest::READABLE) {
            Ok(()) => self.file_socket = Some(socket),
            Err(error) => super::report_no_socket_file(&error),
        }
    }

    /// When [`Self::serve`] is due without an event of the poll.
    pub fn poll_timeout(&self) -> Option<Time> {
        Time::earliest([self.accept_again, self.waiting.front().map(|(_, deadline)| *deadline)])
    }

    /// Whether a dial got a file descriptor close to the limit since the last call.
    pub fn take_shortage(&self) -> bool {
        self.dialer.take_shortage()
    }

    /// Accepts and answers callers.
    pub fn serve(
        &mut self,
        registry: &Registry,
        members: impl Fn() -> KnownMembers,
        now: Time,
    ) -> Vec<AdmittedCaller> {
        let mut admitted = Vec::new();
        for _ in 0..self.waiting.len() {
            let Some((caller, deadline)) = self.waiting.pop_front() else { break };
            match self.read_request(&caller) {
                None if now < deadline => self.waiting.push_back((caller, deadline)),
                request => {
                    deregister(&caller, registry);
                    admitted.extend(request.and_then(|request| self.answer(caller, request, &members)));
                }
            }
        }
        if self.accept_again.is_some_and(|at| now < at) {
            return admitted;
        }
        for _ in 0..ACCEPTS_PER_TURN {
            let caller = match self.accept() {
                Ok(Some(caller)) => caller,
                ended => {
                    self.accept_again = ended.is_err().then(|| now.after(ACCEPT_RETRY));
                    return admitted;
                }
            };
            if !peer_user(caller.fd()).is_ok_and(|user| user == 0 || user == self.user) {
                AccessAnswer::WrongUser.send(caller.fd());
            } else if let Some(request) = self.read_request(&caller) {
                admitted.extend(self.answer(caller, request, &members));
            } else {
                self.wait_for_request(caller, registry, now);
            }
        }
        self.accept_again = Some(now.after(ACCEPT_PAUSE));
        admitted
    }

    fn accept(&self) -> io::Result<Option<Stream>> {
        match self.file_socket.as_ref().map(|socket| platform::accept(socket.as_fd())) {
            None | Some(Err(Errno::AGAIN)) => self.acceptor.accept_any(),
            Some(accepted) => Ok(Some(Stream::Unix(accepted?.into()))),
        }
    }

    fn wait_for_request(&mut self, caller: Stream, registry: &Registry, now: Time) {
        if self.waiting.len() == WAITING_MAX
            && let Some((oldest, _)) = self.waiting.pop_front()
        {
            deregister(&oldest, registry);
            AccessAnswer::Busy.send(oldest.fd());
        }
        match registry.register(&mut SourceFd(&caller.fd().as_raw_fd()), self.poll_token, Interest::READABLE)
        {
            Ok(()) => self.waiting.push_back((caller, now.after(REQUEST_TIMEOUT))),
            Err(_) => AccessAnswer::Busy.send(caller.fd()),
        }
    }

    /// The address that the caller asks for, or its refusal; `None` while the request is incomplete.
    fn read_request(&self, caller: &Stream) -> Option<Result<String, AccessAnswer>> {
        let mut buffer = [0; REQUEST_BYTES_MAX];
        let count = match recv(caller.fd(), &mut buffer, RecvFlags::PEEK) {
            Err(Errno::AGAIN | Errno::INTR) => return None,
            Ok((0, _)) | Err(_) => return Some(Err(AccessAnswer::WrongToken)),
            Ok((count, _)) => count,
        };
        let (address, len) = match self.token.check(buffer.get(..count)?)? {
            Ok((address, len)) => (address.to_owned(), len),
            Err(refusal) => return Some(Err(refusal)),
        };
        let is_taken = rustix::io::read(caller.fd(), buffer.get_mut(..len)?) == Ok(len);
        Some(if is_taken { Ok(address) } else { Err(AccessAnswer::Busy) })
    }

    fn answer(
        &self,
        caller: Stream,
        request: Result<String, AccessAnswer>,
        members: impl Fn() -> KnownMembers,
    ) -> Option<AdmittedCaller> {
        let address = request.inspect_err(|refusal| refusal.send(caller.fd())).ok()?;
        if address == REPLICA {
            AccessAnswer::Served.send(caller.fd());
            return Some(AdmittedCaller::Reader(caller));
        }
        if address == TURNS {
            AccessAnswer::Served.send(caller.fd());
            return Some(AdmittedCaller::Writer(caller));
        }
        let members = members();
        if address.is_empty() || members.own.as_ref() == Some(&address) {
            AccessAnswer::Served.send(caller.fd());
            return Some(AdmittedCaller::Client(caller));
        }
        self.dialer.start(caller, address, members);
        None
    }
}

fn deregister(caller: &Stream, registry: &Registry) {
    if let Err(error) = registry.deregister(&mut SourceFd(&caller.fd().as_raw_fd())) {
        log::debug!("a caller's socket was not registered: {error}");
    }
}
