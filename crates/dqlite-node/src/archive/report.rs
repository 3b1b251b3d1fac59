//! Tells nodes how current the archive is, for their metrics and for `status`. A report says by when the next is due, so
//! an archiver that has died shows as well.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dqlite_archive::{Archiver, Health};
use dqlite_protocol::archived::Archived;
use dqlite_wire::Cluster;

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Only the servers that the cluster was given.
    Given,
    Members,
}

/// The thread that reports. Dropping this ends it.
pub struct Reporter {
    withdraw: Sender<()>,
    thread: JoinHandle<()>,
}

impl Reporter {
    pub fn start(archiver: &Archiver, cluster: Cluster, audience: Audience) -> std::io::Result<Self> {
        let (health, (withdraw, withdrawn)) = (archiver.health(), channel());
        let work = move || {
            let mut addresses = cluster.servers().to_vec();
            let mut wait = INTERVAL / 4;
            loop {
                let health = match withdrawn.recv_timeout(std::mem::replace(&mut wait, INTERVAL)) {
                    Err(RecvTimeoutError::Timeout) => health(),
                    Err(RecvTimeoutError::Disconnected) => return,
                    Ok(()) => return drop(tell(&cluster, &addresses, Health::default())),
                };
                let members = tell(&cluster, &addresses, health);
                if audience == Audience::Members {
                    addresses = cluster.servers().iter().cloned().chain(members).collect();
                    addresses.sort();
                    addresses.dedup();
                }
            }
        };
        Ok(Self { withdraw, thread: thread::Builder::new().name("archive-report".to_owned()).spawn(work)? })
    }

    /// Tells the nodes that no further report is due: the archiver was stopped on purpose.
    pub fn withdraw(self) {
        // If the thread has failed, the nodes show the archive as stuck.
        drop((self.withdraw.send(()), self.thread.join()));
    }
}

/// Tells all at once, since any may be slow. Returns the members that they know.
fn tell(cluster: &Cluster, addresses: &[String], health: Health) -> Vec<String> {
    let [commit, complete, due] =
        [health.commit_us, health.complete_us, health.due_us].map(|us| us / 1_000_000);
    let tell_one = |address: &String| {
        let mut connection = cluster.connect(address).ok()?;
        // Nodes of the C library and of earlier releases cannot be told.
        let members = connection.servers().ok();
        drop(connection.tell_archived(Archived { commit, complete, due }));
        members
    };
    thread::scope(|scope| {
        let start = |address| thread::Builder::new().spawn_scoped(scope, move || tell_one(address)).ok();
        let threads: Vec<_> = addresses.iter().filter_map(start).collect();
        let members = threads.into_iter().filter_map(|thread| thread.join().ok()?).flatten();
        members.map(|server| server.address).collect()
    })
}
