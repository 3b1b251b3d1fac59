//! Clusters, volumes and keys, as archivers see them.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{bail, ensure};
use dqlite_formats::cluster::{ClusterId, ClusterIdentity, Origin, REPORT_ITEM};
use dqlite_formats::protocol::archived::{ArchiveSummary, ExpectedArchives};
use dqlite_formats::protocol::report::Report;
use dqlite_wire::follow::{CopyReason, FollowError, FollowEvent, Position};

use crate::archiver::context::{CommitStream, Environment};
use crate::tests::model::{Memory, Model};
use crate::{Decrypt, Encrypt, Notice, RestoreOrigin, Store};

#[derive(Default)]
pub struct Shared<T>(Arc<Mutex<T>>);

impl<T> Shared<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    /// It may have to wait, since the threads that prefetch objects reach a volume too.
    pub fn get(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap()
    }

    pub fn share(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

/// The nodes of one cluster. All have the same log, and hear all reports.
pub struct Nodes {
    pub model: Model,
    pub origin: Origin,
    pub lineage: Option<RestoreOrigin>,
    /// The upkeep journal of each archiver.
    pub journals: [String; 4],
    /// Another cluster that has the address of a member.
    pub stranger: Option<Shared<Self>>,
    pub leader: u64,
    /// The log no longer reaches back before this index.
    pub first_index: u64,
    pub expected: ExpectedArchives,
    pub now: Duration,
    /// The time since 1970 at which `now` was zero, by the clocks here.
    pub epoch: Duration,
}

impl Nodes {
    pub fn new(model: Model, origin: Origin, now: Duration, epoch: Duration) -> Self {
        let (expected, journals) = Default::default();
        Self {
            model,
            origin,
            lineage: None,
            journals,
            stranger: None,
            leader: 0,
            first_index: 0,
            expected,
            now,
            epoch,
        }
    }

    /// A cluster on a copy of these disks.
    pub fn copy(&self, random: &mut fastrand::Rng) -> Self {
        let model =
            Model { random: random.fork(), commits: self.model.commits.clone(), check: random.u32(1..) };
        let lineage = self.lineage.clone();
        let journals = self.journals.clone();
        Self { model, expected: self.remembered(), lineage, journals, stranger: None, ..*self }
    }

    /// What `recover` makes of a member that has missed so many commits.
    pub fn recovered(&self, missed: usize, random: &mut fastrand::Rng) -> Self {
        let mut nodes = self.copy(random);
        let history = random.u64(..);
        nodes.model.commits.truncate(self.model.commits.len().saturating_sub(missed).max(1));
        for commit in &mut nodes.model.commits {
            commit.moment.position.history = history;
            if let Some(FollowEvent::EntryEnd { position, .. }) = commit.events.last_mut() {
                position.history = history;
            }
        }
        Self {
            origin: Origin::Recovered,
            first_index: nodes.first_index.min(nodes.position().index),
            ..nodes
        }
    }

    pub fn identity(&self) -> ClusterIdentity {
        ClusterIdentity::new(ClusterId(self.position().history), self.origin)
    }

    pub fn commit(&mut self) {
        self.model.commit_at((self.epoch + self.now).as_micros() as u64);
    }

    pub fn delete_all(&mut self) {
        self.commit();
        let before = &self.model.commits[self.model.commits.len() - 2].state;
        let mut events =
            Vec::from_iter(before.keys().map(|name| FollowEvent::Deleted { name: name.clone() }));
        let commit = self.model.commits.last_mut().unwrap();
        events.extend(commit.events.pop());
        commit.events = events;
        commit.state.clear();
    }

    pub fn position(&self) -> Position {
        self.model.last().moment.position
    }

    pub fn report(&self) -> Report {
        let archives = ArchiveSummary::report_items(&self.expected.summaries(self.now));
        archives.into_iter().chain([(REPORT_ITEM.to_owned(), self.identity().encode())]).collect()
    }

    /// What the nodes expect after a restart.
    pub fn remembered(&self) -> ExpectedArchives {
        self.expected.stored().map(|text| ExpectedArchives::load(&text, self.now)).unwrap_or_default()
    }
}

/// The world of one archiver.
pub struct Machine {
    pub nodes: Shared<Nodes>,
    pub started: Duration,
    pub name: String,
    pub number: usize,
}

impl Environment for Machine {
    fn now(&self) -> Duration {
        self.nodes.get().now - self.started
    }

    fn wall(&self) -> Duration {
        let nodes = self.nodes.get();
        nodes.epoch + nodes.now
    }

    fn follow(&self, after: Option<Position>) -> Box<dyn CommitStream> {
        Box::new(Stream { nodes: self.nodes.share(), after, events: VecDeque::new() })
    }

    fn leader(&self) -> Option<u64> {
        Some(self.nodes.get().leader)
    }

    fn report(&self) -> Option<Report> {
        Some(self.nodes.get().report())
    }

    fn leader_report(&self) -> Option<Report> {
        self.report()
    }

    fn origin(&self) -> anyhow::Result<Option<Origin>> {
        Ok(Some(self.nodes.get().origin))
    }

    fn load_journal(&self) -> String {
        self.nodes.get().journals[self.number].clone()
    }

    fn save_journal(&self, text: &str) {
        text.clone_into(&mut self.nodes.get().journals[self.number]);
    }

    fn notify(&self, notice: Notice) {
        let (Notice::Info(text) | Notice::Warning(text)) = notice;
        println!("  {:?} {}: {text}", self.nodes.get().now, self.name);
    }
}

struct Stream {
    nodes: Shared<Nodes>,
    after: Option<Position>,
    events: VecDeque<FollowEvent>,
}

impl Stream {
    fn refill(&mut self) {
        let nodes = self.nodes.get();
        let commits = &nodes.model.commits;
        let position = nodes.position();
        let is_at = |it: Position| {
            self.after.is_some_and(|after| after == it && [0, it.check].contains(&after.check))
        };
        let reason = match (self.after, commits.iter().rposition(|it| is_at(it.moment.position))) {
            (None, _) => CopyReason::NoPosition,
            (Some(after), _) if after.index < nodes.first_index => CopyReason::TooOld,
            (Some(_), None) => CopyReason::OtherHistory,
            (Some(_), Some(at)) => {
                match commits.get(at + 1) {
                    Some(next) => {
                        self.events = next.events.clone().into();
                        self.after = Some(next.moment.position);
                    }
                    None => {
                        self.events.push_back(FollowEvent::Heartbeat { position, now_us: 0, is_newest: true })
                    }
                }
                return;
            }
        };
        self.events = nodes.model.copy().into();
        self.after = Some(position);
        self.events[0] = FollowEvent::CopyBegin { reason, history: position.history, bytes: 0 };
    }
}

impl CommitStream for Stream {
    fn next_event(&mut self) -> Result<Option<FollowEvent>, FollowError> {
        if self.events.is_empty() {
            self.refill();
        }
        Ok(self.events.pop_front())
    }

    fn damaged_server(&self) -> Option<&str> {
        None
    }
}

/// One location.
#[derive(Default)]
pub struct Volume {
    pub store: Arc<Memory>,
    /// What the nodes see while it is not mounted.
    pub mount_point: Option<Arc<Memory>>,
    /// The archivers whose requests it refuses.
    pub refused: Vec<usize>,
    /// While it is slow: the writes that have timed out, and arrive later.
    pub delayed: Option<Vec<(String, Vec<u8>)>>,
    /// The requests of archivers, except those of their upkeep threads. A commit may wait for each.
    pub blocking_requests: usize,
}

thread_local! {
    static IS_UPKEEP: Cell<bool> = const { Cell::new(false) };
}

/// Runs a step of a thread that no commit waits for.
pub fn as_upkeep<T>(step: impl FnOnce() -> T) -> T {
    IS_UPKEEP.set(true);
    let result = step();
    IS_UPKEEP.set(false);
    result
}

/// The volume as the archiver with this number reaches it.
pub struct Mount(pub Shared<Volume>, pub usize);

impl Mount {
    fn reach(&self) -> anyhow::Result<Arc<Memory>> {
        let mut volume = self.0.get();
        volume.blocking_requests += usize::from(!IS_UPKEEP.get());
        ensure!(!volume.refused.contains(&self.1), "access is denied");
        Ok(Arc::clone(volume.mount_point.as_ref().unwrap_or(&volume.store)))
    }
}

impl Store for Mount {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        let store = self.reach()?;
        if let Some(delayed) = self.0.get().delayed.as_mut().filter(|it| it.len() < 4) {
            delayed.push((name.to_owned(), bytes.to_vec()));
            bail!("the request has timed out");
        }
        store.create(name, bytes)
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        self.reach()?.read(name, limit)
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        self.reach()?.list(folder)
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        self.reach()?.delete(names)
    }

    fn describe(&self, name: &str) -> String {
        format!("store/{name}")
    }
}

/// A key that only labels what it encrypts.
pub struct Key(pub u8);

impl Encrypt for Key {
    fn encrypt(&self, plain: &[u8]) -> anyhow::Result<Vec<u8>> {
        Ok([&[self.0], plain].concat())
    }

    fn fingerprint(&self) -> u64 {
        self.0.into()
    }
}

impl Decrypt for Key {
    fn decrypt(&self, encrypted: &[u8]) -> anyhow::Result<Vec<u8>> {
        ensure!(encrypted[0] == self.0, "it has key {}", encrypted[0]);
        Ok(encrypted[1..].to_vec())
    }
}
