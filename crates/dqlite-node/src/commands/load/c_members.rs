//! Protects the members that run the C library from a file that they cannot start with.
//!
//! C 1.18.3 and later run `PRAGMA quick_check` on each database of a snapshot, and refuse the snapshot if that fails. They
//! replicate such a database without complaint, so the harm shows only at their next restart.

use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dqlite_os::threads::Builder;
use dqlite_wire::{Cluster, Connection, Server};

use crate::terminal::progress::Progress;
use crate::{connect, sqlite};

/// How long silent members may delay a load.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Limit for the check, since the expressions of a schema can take any time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// The addresses of the members that are not known to run this library.
#[derive(Default)]
pub struct CMembers {
    proven: Vec<String>,
    silent: Vec<String>,
}

impl CMembers {
    /// Asks all members. Spares count too, since they get a snapshot when they are promoted.
    pub fn find(cluster: &Cluster, leader: &Connection, members: Vec<Server>) -> anyhow::Result<Self> {
        let mut silent = Vec::new();
        let (sender, answers) = channel();
        for member in members.iter().filter(|it| it.address != leader.member_address()).cloned() {
            silent.push(member.address.clone());
            let members = members.clone();
            let cluster = cluster.clone();
            let sender = sender.clone();
            Builder::default().spawn(move || {
                let is_ours = connect::member(&cluster, &members, &member)
                    .and_then(|mut it| it.has_extensions())
                    .ok()?;
                sender.send((member.address, is_ours)).ok()
            })?;
        }
        drop(sender);
        let begun = Instant::now();
        let mut proven = Vec::new();
        while let Ok((address, is_ours)) =
            answers.recv_timeout(ANSWER_TIMEOUT.saturating_sub(begun.elapsed()))
        {
            silent.retain(|other| *other != address);
            if !is_ours {
                proven.push(address);
            }
        }
        proven.sort();
        Ok(Self { proven, silent })
    }

    /// Refuses a file that endangers a member of the C library, and warns if a silent member may be one.
    pub fn check(&self, copy: &Path, progress: &Progress) -> anyhow::Result<()> {
        if self.proven.is_empty() && self.silent.is_empty() {
            return Ok(());
        }
        let Ok(result) = begin_check(copy)?.recv_timeout(CHECK_TIMEOUT) else {
            progress.note(format_args!(
                "warning: PRAGMA quick_check gave no result in {} s, and the C library from 1.18.3 on runs it at each start",
                CHECK_TIMEOUT.as_secs()
            ));
            return Ok(());
        };
        let Some(complaint) = result? else { return Ok(()) };
        let danger = format!(
            "the file fails PRAGMA quick_check ({complaint:.200}), and the C library from 1.18.3 on cannot restart with \
             such a database"
        );
        ensure!(
            self.proven.is_empty(),
            "{danger}. Nothing was changed: move {} to this library first, or add --no-quick-check if their C library is \
             older",
            self.proven.join(", ")
        );
        progress.note(format_args!(
            "warning: {danger}. These members do not answer, and must not run it: {}",
            self.silent.join(", ")
        ));
        Ok(())
    }
}

fn begin_check(copy: &Path) -> anyhow::Result<Receiver<anyhow::Result<Option<String>>>> {
    let copy = copy.to_owned();
    let (sender, result) = channel();
    // SQLite cannot be interrupted while it compiles an expression. A thread that overruns ends with the process.
    Builder::default().spawn(move || sender.send(sqlite::quick_check(&copy)))?;
    Ok(result)
}
