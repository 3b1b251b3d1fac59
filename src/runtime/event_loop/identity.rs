//! Cluster identity: stores it, announces it to peers, and asks members about unknown peers.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::{EventLoop, LoopHandle, Message};
use crate::base::lock;
use crate::codec::identity::ClusterIdentity;
use crate::disk::RealDisk;
use crate::node::cluster::admission::IdentityEvent;
use crate::node::effect::IdentityEffect;
use crate::runtime::os::threads;
use crate::runtime::peers::dial::Dials;
use crate::storage::{identity, records};

/// The name of the thread that stores the identity, and deletes finished moves.
const THREAD: &str = "dqlite-identity";

/// The identity of a running node, for other threads. Cheap to clone.
#[derive(Clone)]
pub struct IdentityHandle {
    dials: Dials,
    handle: LoopHandle,
}

impl IdentityHandle {
    pub fn new(dials: Dials, handle: LoopHandle) -> Self {
        Self { dials, handle }
    }

    pub fn get(&self) -> Option<ClusterIdentity> {
        self.dials.identity()
    }

    /// The leader of the node's cluster has reported this identity.
    pub fn report(&self, identity: ClusterIdentity) {
        self.handle.mailbox.post(Message::Identity(IdentityEvent::Reported(identity)));
    }
}

impl EventLoop {
    pub(super) fn execute_identity(&mut self, effect: IdentityEffect) {
        match effect {
            IdentityEffect::Changed(identity) => {
                self.dials.set_identity(Some(identity));
                self.peers.reconnect();
                self.store_identity();
            }
            IdentityEffect::Diverged(reason) => self.change_record(
                move |disk| records::write_divergence(disk, &reason),
                |error| {
                    log::info!(
                        "the next start will have to find again that the history has diverged: {error}"
                    )
                },
            ),
            IdentityEffect::Confirm { peer, own, servers } => {
                for server in servers {
                    let mailbox = self.handle.mailbox.clone();
                    let report = move || mailbox.post(Message::Identity(IdentityEvent::Confirmed(peer)));
                    if let Err(error) = self.describe.confirm_members(server.address, [peer, own], report) {
                        log::debug!("node {} cannot be asked about node {peer}: {error}", server.id);
                    }
                }
            }
        }
    }

    /// Nothing waits for this: a node that loses a new identity in a crash is admitted as a member, and learns it again.
    fn store_identity(&self) {
        let dials = self.dials.clone();
        let store = move |disk: &mut RealDisk| {
            dials.identity().map_or(Ok(()), |newest| identity::write(disk, &newest))
        };
        self.change_record(store, identity::report_not_stored);
    }

    /// Deletes the record of finished address changes. If that fails, it is repeated after the next start.
    pub(super) fn end_moves(&self) {
        self.change_record(records::end_moves, |error| {
            log::info!("the finished moves were not deleted: {error}")
        });
    }

    pub(super) fn expect_archive(&self, expected: Option<String>) {
        self.change_record(
            move |disk| records::expect_archive(disk, expected.as_deref()),
            |error| log::info!("the next start will not know whether to expect an archive: {error}"),
        );
    }

    /// Changes a file on a thread of its own, after all earlier changes.
    pub(super) fn change_record(
        &self,
        change: impl FnOnce(&mut RealDisk) -> io::Result<()> + Send + 'static,
        report: fn(&io::Error),
    ) {
        let mut directory = self.directory.clone();
        let directory_lock = Arc::clone(&self.lock);
        let mut threads = lock(&self.handle.threads);
        let earlier =
            threads.iter().position(|it| it.thread().name() == Some(THREAD)).map(|at| threads.remove(at));
        let work = move || {
            // A panic of the earlier thread has been logged.
            let _held = (directory_lock, earlier.map(JoinHandle::join));
            change(&mut directory).unwrap_or_else(|error| report(&error));
        };
        match threads::start(THREAD, work) {
            // Register the thread, so that a stop waits for it.
            Ok(thread) => threads.push(thread),
            Err(error) => report(&error),
        }
    }
}
