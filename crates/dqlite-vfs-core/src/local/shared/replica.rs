//! One run of a node in another process, and this process's connections to it.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlite_formats::cluster::names::ACCESS;
use dqlite_os::access::file::AccessFile;
use dqlite_os::access::replica::{
    Field, LANES, PageFileReader, ReadState, ReplicaAnswer, ReplicaCall, ReplicaChannel,
};

use super::addresses::SharedPageFile;
use super::link::{Link, TIMEOUT};
use super::links::LinkSet;
use super::reader::SharedReader;
use crate::base::lock;
use crate::base::platform::Uptime;
use crate::local::replica::{Replica, ReplicaReader};

/// Limit for idle connections; the oldest is closed.
const IDLE_MAX: usize = 32;

/// If the idle connections can hold this many databases in total, another database reuses one of them instead
/// of opening a new connection.
const DATABASES_MAX: usize = 8;

/// Pauses before the next attempt to connect. Each attempt at a frozen node delays a read.
const AFTER_REFUSAL: Duration = Duration::from_secs(1);
const AFTER_SILENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
pub struct Backoff(Option<(Uptime, Duration)>);

impl Backoff {
    pub fn attempt<T>(&mut self, connect: impl FnOnce() -> io::Result<T>) -> Option<T> {
        if self.0.is_some_and(|(since, pause)| since.elapsed() < pause) {
            return None;
        }
        connect().inspect_err(|error| *self = Self::after(error, AFTER_REFUSAL)).ok()
    }

    fn after(error: &io::Error, otherwise: Duration) -> Self {
        let pause = match error.kind() {
            ErrorKind::NotFound => Duration::ZERO,
            ErrorKind::TimedOut | ErrorKind::WouldBlock => AFTER_SILENCE,
            _ => otherwise,
        };
        Self(Some((Uptime::now(), pause)))
    }
}

pub struct SharedReplica {
    directory: PathBuf,
    /// The random name of the run's socket.
    run: String,
    /// A killed node cannot close its shared memory, but each successor deletes this file before it serves.
    access_file: File,
    access_file_at_open: Metadata,
    state: ReadState,
    page_file: SharedPageFile,
    /// At `origin`, the node's clock read at most `offset`. The node may be in a container with a different
    /// clock.
    origin: Uptime,
    offset: AtomicU64,
    is_lost: AtomicBool,
    backoff: Mutex<Backoff>,
    /// Idle connections, least recently used first.
    idle: Mutex<Vec<LinkSet>>,
    /// The latest commit hint, as index, term and leader. It is sent with the next call that may wait for
    /// that entry.
    hint: Mutex<Option<(u64, u64, String)>>,
}

impl SharedReplica {
    pub fn connect(directory: &Path) -> io::Result<Arc<Self>> {
        // Open this before connecting, so that it cannot belong to a later run of the node.
        let access_file = AccessFile::open(directory)?;
        let access_file_at_open = access_file.metadata()?;
        let (mut link, run, state) = Link::connect(directory)?;
        let origin = Uptime::now();
        let (offset, _) = link.channel().call(&ReplicaCall::Wait { index: 0 })?;
        Ok(Arc::new(Self {
            directory: directory.to_owned(),
            run,
            access_file,
            access_file_at_open,
            state: ReadState::open(&state)?,
            page_file: SharedPageFile::default(),
            origin,
            offset: offset.into(),
            is_lost: false.into(),
            backoff: Mutex::default(),
            idle: Mutex::new(vec![LinkSet::new(link)]),
            hint: Mutex::default(),
        }))
    }

    /// Stops using this node. Returns the backoff before looking for one again.
    pub fn close(&self) -> Backoff {
        self.is_lost.store(true, SeqCst);
        lock(&self.idle).clear();
        *lock(&self.backoff)
    }

    pub fn state(&self) -> &ReadState {
        &self.state
    }

    pub fn open_page_file(&self) -> Option<Arc<PageFileReader>> {
        self.page_file.open(&self.directory, &self.run)
    }

    /// A close upper bound on the node's clock. `None` on systems where our clock cannot provide one.
    pub fn now(&self) -> Option<u64> {
        Uptime::RUNS_WITH_NODES.then(|| self.estimated_now())
    }

    /// An estimate of the node's clock that is available on all systems. Safety must not depend on it.
    pub fn estimated_now(&self) -> u64 {
        self.elapsed().saturating_add(self.offset.load(SeqCst))
    }

    /// An idle connection, if possible one that has the database open.
    pub fn take_idle_link(&self, database: Option<&str>) -> Option<LinkSet> {
        let mut idle = lock(&self.idle);
        loop {
            let has_room = || idle.len() * LANES >= DATABASES_MAX;
            let suiting = idle.iter().rposition(|links| database.is_none_or(|name| links.suits(name)));
            let at = match suiting {
                Some(at) => at,
                None if has_room() => 0,
                None => return None,
            };
            let links = idle.remove(at);
            if links.try_reclaim() {
                return Some(links);
            }
        }
    }

    /// An idle connection if there is one, or else a new one.
    pub fn take_link(&self, database: Option<&str>) -> Option<LinkSet> {
        if let Some(link) = self.take_idle_link(database) {
            return Some(link.with_timeout(TIMEOUT));
        }
        let (link, run, _) = lock(&self.backoff).attempt(|| Link::connect(&self.directory))?;
        self.is_lost.fetch_or(run != self.run, SeqCst);
        (!self.is_lost.load(SeqCst)).then(|| LinkSet::new(link))
    }

    /// Returns a connection to the idle list. The newest is never marked as spare, because a node that is
    /// short of descriptors also refuses to connect us to the leader.
    pub fn put_back(&self, link: LinkSet) {
        let mut idle = lock(&self.idle);
        if let Some(previous) = idle.last() {
            previous.mark_spare();
        }
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        if self.is_lost.load(SeqCst) {
            drop(link);
        } else {
            idle.push(link);
        }
    }

    /// Makes a call. After a failure, the connection is shut down and this process stops using this run of
    /// the node.
    pub fn call(&self, channel: &mut ReplicaChannel, call: &ReplicaCall) -> ReplicaAnswer {
        if matches!(call, ReplicaCall::Pin { .. } | ReplicaCall::Wait { .. })
            && let Some((index, term, leader)) = lock(&self.hint).clone()
            && index > self.state.get(Field::Applied)
        {
            channel.queue(&ReplicaCall::Hint { leader, index, term });
        }
        let asked = self.elapsed();
        match channel.call(call) {
            Ok((answered, answer)) => {
                self.offset.fetch_min(answered.saturating_sub(asked), SeqCst);
                answer
            }
            Err(error) => {
                // A late answer must not be taken for that of the next call.
                let _it_may_have_ended = channel.socket().shutdown(std::net::Shutdown::Both);
                if !self.is_lost.swap(true, SeqCst) {
                    *lock(&self.backoff) = Backoff::after(&error, Duration::ZERO);
                }
                ReplicaAnswer::Failed(format!("the local node has stopped, or does not answer: {error}"))
            }
        }
    }

    fn ask(&self, call: &ReplicaCall) -> Option<Vec<u8>> {
        let mut link = self.take_link(None)?;
        let answer = self.call(link.current().channel(), call);
        self.put_back(link);
        if let ReplicaAnswer::Bytes(bytes) = answer { Some(bytes) } else { None }
    }

    /// Whether the run's access file is still in its place. NFS only renames a deleted file that is open. That shows in
    /// its change time, so the usual case needs no look-up of the path.
    fn has_access_file(&self) -> bool {
        let Ok(own) = self.access_file.metadata() else { return false };
        let changed_at = |file: &Metadata| (file.ctime(), file.ctime_nsec());
        let is_own = |found: Metadata| (found.dev(), found.ino()) == (own.dev(), own.ino());
        own.nlink() > 0
            && (changed_at(&own) == changed_at(&self.access_file_at_open)
                || self.directory.join(ACCESS).metadata().is_ok_and(is_own))
    }

    fn elapsed(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

impl Replica for Arc<SharedReplica> {
    fn reader(&self, database: &str) -> Box<dyn ReplicaReader> {
        Box::new(SharedReader::new(self, database))
    }

    fn is_in_process(&self) -> bool {
        false
    }

    fn is_closed(&self) -> bool {
        self.is_lost.load(SeqCst) || self.state.is_closed() || !self.has_access_file()
    }

    fn is_readable(&self) -> bool {
        self.state.readable_epoch().is_some() && self.state.get(Field::AdmitsProcesses) == 1
    }

    fn applied(&self) -> u64 {
        self.state.get(Field::Applied)
    }

    fn age(&self) -> Option<Duration> {
        self.state.age(self.now()?)
    }

    fn leader(&self) -> Option<String> {
        String::from_utf8(self.ask(&ReplicaCall::Leader)?).ok()
    }

    fn hint_commit(&self, leader: &str, index: u64, term: u64) {
        let mut hint = lock(&self.hint);
        if hint.as_ref().is_none_or(|known| (known.0, known.1) < (index, term)) {
            *hint = Some((index, term, leader.to_owned()));
        }
    }

    /// Ignores the limit, since the node applies its own.
    fn wait_for(&self, index: u64, _limit: Duration) -> bool {
        self.applied() >= index || self.ask(&ReplicaCall::Wait { index }).is_some()
    }
}
