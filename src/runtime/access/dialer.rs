//! Dials for callers with the token: one thread each, since the connect function may block for any time.
//!
//! That function uses the host's credentials, so it gets only addresses of members. These dials are counted apart from
//! the node's own, which they can never delay.

use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::message::AccessAnswer;
use super::stored_members;
use crate::base::lock;
use crate::platform;
use crate::runtime::cluster::describe::{DescribeClient, Known};
use crate::runtime::net::Stream;
use crate::runtime::net::admission::Overflow;
use crate::runtime::net::connector::Connector;
use crate::runtime::os::threads::{self, Call, Calls, DIAL_TIMEOUT};

/// Limits for running dials. `status` asks all members at once, and a silent member must not use up all.
const DIALS_MAX: usize = 128;
const DIALS_PER_ADDRESS_MAX: usize = 16;

/// How long the leader may take to list the members.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses in this node's configuration.
pub struct KnownMembers {
    pub own: Option<String>,
    pub others: Vec<String>,
    /// Only a leader can be sure. A spare gets no entries, so its configuration is old, or empty.
    pub is_current: bool,
}

#[derive(Clone)]
pub struct AccessDialer {
    describe: DescribeClient,
    directory: PathBuf,
    calls: Calls,
    /// The address of each running dial.
    running: Arc<Mutex<Vec<Weak<String>>>>,
}

impl AccessDialer {
    pub fn new(connector: Connector, directory: PathBuf) -> Self {
        let (calls, running) = Default::default();
        Self { describe: DescribeClient::new(connector), directory, calls, running }
    }

    /// Answers the caller, on another thread.
    pub fn start(&self, caller: Stream, address: String, members: KnownMembers) {
        // The last descriptors are reserved for the log and other nodes.
        let begun = self.begin(address).filter(|_| Overflow::of(&caller, 0).is_none());
        let Some((call, address)) = begun else { return AccessAnswer::Busy.send(caller.fd()) };
        let (dialer, caller) = (self.clone(), Arc::new(caller));
        let waiting = Arc::clone(&caller);
        let started = threads::start("dqlite-access", move || match dialer.dial(call, &address, members) {
            Ok(socket) => {
                let passed =
                    platform::send_descriptor(caller.fd(), AccessAnswer::Passed as u8, socket.as_fd());
                if let Err(error) = passed {
                    log::debug!("a connection to '{address}' was not passed to a command: {error}");
                }
            }
            Err(refusal) => refusal.send(caller.fd()),
        });
        if started.is_err() {
            AccessAnswer::Busy.send(waiting.fd());
        }
    }

    /// Prevents further calls of the connect function, and waits a moment for running ones.
    pub fn stop(&self) {
        self.describe.cancel();
        self.calls.stop(DIAL_TIMEOUT);
        self.describe.stop(DIAL_TIMEOUT);
    }

    fn begin(&self, address: String) -> Option<(Call, Arc<String>)> {
        let (mut running, address) = (lock(&self.running), Arc::new(address));
        running.retain(|dial| dial.strong_count() > 0);
        let same = running.iter().filter_map(Weak::upgrade).filter(|other| *other == address).count();
        let call = self.calls.begin(DIALS_MAX).ok().filter(|_| same < DIALS_PER_ADDRESS_MAX)?;
        running.push(Arc::downgrade(&address));
        Some((call, address))
    }

    fn dial(&self, call: Call, address: &str, members: KnownMembers) -> Result<OwnedFd, AccessAnswer> {
        let is_member = members.others.iter().any(|member| member == address)
            || (!members.is_current && self.is_listed_elsewhere(address, members.others));
        if call.is_stopped() {
            Err(AccessAnswer::Busy)
        } else if is_member {
            self.describe.connector().connect(address).map_err(|_| AccessAnswer::Unreachable)
        } else {
            Err(AccessAnswer::NotAMember)
        }
    }

    /// Whether the list in the data directory, or else the leader, has a member with this address.
    fn is_listed_elsewhere(&self, address: &str, mut known: Vec<String>) -> bool {
        known.extend(stored_members::addresses(&self.directory));
        known.sort();
        known.dedup();
        if known.iter().any(|member| member == address) {
            return true;
        }
        let known: Vec<_> = known.into_iter().map(String::into_bytes).collect();
        let budget = self.describe.budget(LIST_TIMEOUT);
        let leader = self.describe.find_leader(Known::Some(&known), &budget).ok();
        let listed = leader.and_then(|mut leader| leader.cluster(&budget).ok()).unwrap_or_default();
        listed.iter().any(|member| member.address == address.as_bytes())
    }
}
