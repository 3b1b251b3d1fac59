//! Local access: the event loop's part.

use super::EventLoop;
use crate::base::Time;
use crate::runtime::access::{AccessListener, KnownMembers};

impl EventLoop {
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

    pub(super) fn access_timeout(&self) -> Option<Time> {
        self.access.as_ref().and_then(AccessListener::poll_timeout)
    }
}
