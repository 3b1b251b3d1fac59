//! Local access and local reads: the event loop's part.

use std::os::fd::OwnedFd;

use super::{EventLoop, Message, Phase, ReplicaPublisher, ReplicaRequest};
use crate::base::Time;
use crate::runtime::access::{AccessListener, AdmittedCaller, KnownMembers};
use crate::runtime::local_reads::FEW_DESCRIPTORS;
use crate::runtime::net::Stream;
use crate::runtime::net::admission::is_near_reserve;

impl EventLoop {
    pub(super) fn serve_replica(&mut self, request: ReplicaRequest, now: Time) {
        self.start_publisher();
        if let Some(publisher) = &mut self.publisher {
            publisher.handle_request(request, &mut self.core, now);
        }
    }

    fn serve_reader(&mut self, caller: Stream, now: Time) {
        self.start_publisher();
        self.publish_replica(now);
        let Some(publisher) = &mut self.publisher else { return };
        let served = if is_near_reserve(caller.fd()) {
            Err(std::io::Error::other(FEW_DESCRIPTORS))
        } else {
            caller.into_unix().and_then(|socket| publisher.serve_process(socket, &self.core))
        };
        if let Err(error) = served {
            self.sockets.logged.warn(&format!("a local process has to read from the leader: {error}"), now);
        }
    }

    /// Called when an essential connection gets a file descriptor close to the limit.
    pub(super) fn handle_descriptor_shortage(&mut self, now: Time) {
        if let Some(publisher) = &mut self.publisher {
            publisher.handle_descriptor_shortage(now);
        }
    }

    fn start_publisher(&mut self) {
        if self.publisher.is_none() && matches!(self.phase, Phase::Serving) {
            let mailbox = self.handle.mailbox.clone();
            let post = move |request| mailbox.post(Message::Replica(request));
            self.publisher =
                Some(ReplicaPublisher::new(&self.core, self.clock, self.settings.holds_read_leases, post));
        }
    }

    /// Stops programs from beginning further transactions. Returns whether the stop should wait for open
    /// ones.
    pub(super) fn drain_programs(&mut self, now: Time) -> bool {
        let has_readers = self.publisher.as_mut().is_some_and(|publisher| publisher.drain(now));
        self.core.defers_stop(now) || has_readers
    }

    pub(super) fn publish_replica(&mut self, now: Time) {
        if let Some(publisher) = &mut self.publisher {
            publisher.publish(&mut self.core, now);
        }
    }

    pub(super) fn serve_access(&mut self, now: Time) {
        if self.access.as_ref().is_some_and(AccessListener::take_shortage) {
            self.handle_descriptor_shortage(now);
        }
        let Some(listener) = &mut self.access else { return };
        let members = || {
            let (own, others) = self.core.member_addresses();
            KnownMembers { own, others, is_current: self.core.is_leading() }
        };
        for caller in listener.serve(&self.registry, members, now) {
            match caller {
                AdmittedCaller::Client(client) => self.admit(client, now),
                AdmittedCaller::Reader(reader) => self.serve_reader(reader, now),
                AdmittedCaller::Writer(writer) => self.pass_writer_on(writer),
            }
        }
    }

    /// Passes the connection of a writer in another process to the program. If it is closed instead, the
    /// writer contacts the leader directly.
    fn pass_writer_on(&self, caller: Stream) {
        if let Some(publisher) = &self.publisher
            && !is_near_reserve(caller.fd())
            && let Ok(socket) = caller.into_unix()
        {
            publisher.pass_writer_on(socket);
        }
    }

    pub(super) fn add_access_socket(&mut self, socket: OwnedFd) {
        if let Some(listener) = &mut self.access {
            listener.add_file_socket(socket, &self.registry);
        }
    }

    pub(super) fn access_timeout(&self) -> Option<Time> {
        self.access.as_ref().and_then(AccessListener::poll_timeout)
    }
}
