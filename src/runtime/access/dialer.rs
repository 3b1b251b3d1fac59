//! Dials other members on behalf of authenticated callers. Each dial has its own thread, since the connect
//! function may block indefinitely.
//!
//! That function uses the host's credentials, so it gets only addresses of members. These dials are counted apart from
//! the node's own, and wait for their turn as `net::dial_order` says.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::message::AccessAnswer;
use super::stored_members;
use crate::base::{Role, lock};
use crate::platform;
use crate::runtime::cluster::describe::{DescribeClient, Known};
use crate::runtime::net::Stream;
use crate::runtime::net::admission::{Overflow, is_near_reserve};
use crate::runtime::net::connector::Connector;
use crate::runtime::net::dial_order::DialPurpose;
use crate::runtime::os::jobs::JobQueue;
use crate::runtime::os::threads::{Call, Calls, DIAL_TIMEOUT};

/// Limits for queued and running dials. `status` asks all members at once, and a silent member must not use
/// up all dials.
const DIALS_MAX: usize = 128;
const DIALS_PER_ADDRESS_MAX: usize = 16;

/// How long the leader may take to list the members.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The dials of all nodes in the process. Each node limits its own.
static DIALS: JobQueue = JobQueue::new("dqlite-access", 8 * DIALS_MAX);

/// A caller that is told that the node is busy, unless it is taken out.
struct Unanswered(Option<Stream>);

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(caller) = &self.0 {
            AccessAnswer::Busy.send(caller.fd());
        }
    }
}

/// The addresses in this node's configuration.
pub struct KnownMembers {
    pub own: Option<String>,
    pub others: Vec<(String, Role)>,
    /// Whether the configuration is known to be current, which is true only on a leader. A spare gets no
    /// entries, so its configuration is old, or empty.
    pub is_current: bool,
}

#[derive(Clone)]
pub struct AccessDialer {
    describe: DescribeClient,
    directory: PathBuf,
    calls: Calls,
    /// The address of each running dial.
    running: Arc<Mutex<Vec<Weak<String>>>>,
    /// Set when a dial gets a file descriptor close to the process's limit.
    has_shortage: Arc<AtomicBool>,
}

impl AccessDialer {
    pub fn new(connector: Connector, directory: PathBuf) -> Self {
        let (calls, running, has_shortage) = Default::default();
        Self {
            describe: DescribeClient::new(connector).for_commands(),
            directory,
            calls,
            running,
            has_shortage,
        }
    }

    /// Answers the caller, on another thread.
    pub fn start(&self, caller: Stream, address: String, members: KnownMembers) {
        self.note_descriptor(caller.fd());
        // The last descriptors are reserved for the log and other nodes.
        let begun = if Overflow::of(&caller, 0).is_none() { self.begin(address) } else { None };
        let Some((call, address)) = begun else { return AccessAnswer::Busy.send(caller.fd()) };
        let dialer = self.clone();
        let caller = Unanswered(Some(caller));
        if let Err(error) = DIALS.run(move || dialer.answer(call, caller, &address, members)) {
            log::debug!("no thread to connect for a command: {error}");
        }
    }

    fn answer(&self, call: Call, mut caller: Unanswered, address: &str, members: KnownMembers) {
        // The node may have stopped while this waited for a thread.
        let Some(caller) = caller.0.take_if(|_| !call.is_stopped()) else { return };
        match self.dial(call, &caller, address, members) {
            Ok(socket) => {
                // Check this descriptor too: callers' sockets keep reusing the same low numbers, while
                // the host's TLS relays take ever higher ones.
                self.note_descriptor(socket.as_fd());
                let passed =
                    platform::send_last_descriptor(caller.fd(), AccessAnswer::Passed as u8, socket.as_fd());
                if let Err(error) = passed {
                    log::debug!("a connection to '{address}' was not passed to a command: {error}");
                }
            }
            Err(refusal) => refusal.send(caller.fd()),
        }
    }

    pub fn take_shortage(&self) -> bool {
        self.has_shortage.swap(false, Relaxed)
    }

    fn note_descriptor(&self, socket: BorrowedFd<'_>) {
        self.has_shortage.fetch_or(is_near_reserve(socket), Relaxed);
    }

    /// Prevents further calls of the connect function, and waits a moment for running ones.
    pub fn stop(&self) {
        self.describe.cancel();
        self.calls.stop(DIAL_TIMEOUT);
        self.describe.stop(DIAL_TIMEOUT);
    }

    fn begin(&self, address: String) -> Option<(Call, Arc<String>)> {
        let mut running = lock(&self.running);
        let address = Arc::new(address);
        running.retain(|dial| dial.strong_count() > 0);
        let same = running.iter().filter_map(Weak::upgrade).filter(|other| *other == address).count();
        let call = self.calls.begin(DIALS_MAX).ok()?;
        if same >= DIALS_PER_ADDRESS_MAX {
            return None;
        }
        running.push(Arc::downgrade(&address));
        Some((call, address))
    }

    fn dial(
        &self,
        call: Call,
        caller: &Stream,
        address: &str,
        members: KnownMembers,
    ) -> Result<OwnedFd, AccessAnswer> {
        let role = match role_in(&members.others, address) {
            None if !members.is_current => self.role_elsewhere(address, members.others),
            role => role,
        };
        let connected = role.ok_or(AccessAnswer::NotAMember).and_then(|role| {
            let is_wanted = || !call.is_stopped() && is_waiting(caller);
            let connected =
                self.describe.connector().connect_for(DialPurpose::Command(role), address, is_wanted);
            connected.map_err(|_| AccessAnswer::Unreachable)
        });
        connected.map_err(|refusal| if call.is_stopped() { AccessAnswer::Busy } else { refusal })
    }

    /// The role of the member with this address, by the list in the data directory, or else by the leader.
    fn role_elsewhere(&self, address: &str, mut known: Vec<(String, Role)>) -> Option<Role> {
        known.extend(stored_members::read(&self.directory));
        if let Some(role) = role_in(&known, address) {
            return Some(role);
        }
        let mut known: Vec<_> = known.into_iter().map(|(address, _)| address.into_bytes()).collect();
        known.sort();
        known.dedup();
        let budget = self.describe.budget(LIST_TIMEOUT);
        let listed = self.describe.find_leader(Known::Some(&known), &budget).ok()?.cluster(&budget).ok()?;
        listed.iter().find(|member| member.address == address.as_bytes()).map(|member| member.role)
    }
}

fn role_in(members: &[(String, Role)], address: &str) -> Option<Role> {
    members.iter().find(|(member, _)| member == address).map(|(_, role)| *role)
}

/// Whether the caller's connection is still open.
fn is_waiting(caller: &Stream) -> bool {
    let peeked = recv(caller.fd(), &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
    matches!(peeked, Ok((1.., _)) | Err(Errno::AGAIN | Errno::INTR))
}
