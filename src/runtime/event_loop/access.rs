//! Local access and local reads: the event loop's part.

use std::os::fd::OwnedFd;

use super::{EventLoop, Message, Phase, ReplicaPublisher, ReplicaRequest};
use crate::base::Time;
use crate::runtime::access::{AccessListener, KnownMembers};

impl EventLoop {
    pub(super) fn serve_replica(&mut self, request: ReplicaRequest, now: Time) {
        if !matches!(self.phase, Phase::Serving) {
            return;
        }
        let publisher = self.publisher.get_or_insert_with(|| {
            let mailbox = self.handle.mailbox.clone();
            ReplicaPublisher::new(&self.core, self.clock, move |request| {
                mailbox.post(Message::Replica(request))
            })
        });
        publisher.handle_request(request, &mut self.core, now);
    }

    pub(super) fn publish_replica(&mut self, now: Time) {
        if let Some(publisher) = &mut self.publisher {
            publisher.publish(&mut self.core, now);
        }
    }

    pub(super) fn serve_access(&mut self, now: Time) {
        let Some(listener) = &mut self.access else { return };
        let members = || {
            let (own, others) = self.core.member_addresses();
            KnownMembers { own, others, is_current: self.core.is_leading() }
        };
        for client in listener.serve(&self.registry, members, now) {
            self.admit(client, now);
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
