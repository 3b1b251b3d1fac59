//! A cluster that commits at random, a store that fails at random, and a writer without threads.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::replica::DatabaseFiles;
use dqlite_wire::follow::{CommitTime, CopyReason, FollowEvent, PageImages, Position};
use fastrand::Rng;

use crate::decisions::resume::ArchiverFault;
use crate::log::Log;
use crate::write::{Appender, Batcher, Chunk, PageCache, Retention, Upload, UploadedBase};
use crate::{Archive, Decrypt, Encrypt, Moment, Store, Target};

const SIZE: usize = 4096;
const NAMES: [&[u8]; 2] = [b"app", b"../\xff"];

pub type State = BTreeMap<Vec<u8>, Vec<Arc<Vec<u8>>>>;

#[derive(Default)]
pub struct Memory {
    pub objects: Mutex<BTreeMap<String, Vec<u8>>>,
    /// Their names in the order of the requests. Those of parts are random, and no seed may depend on them.
    pub created: Mutex<Vec<String>>,
    /// Decides which writes fail, before or after they are made.
    pub faults: Mutex<Option<Rng>>,
    /// How many reads and listings it has answered.
    pub lookups: Mutex<usize>,
}

impl Store for Memory {
    fn create(&self, name: &str, bytes: &[u8]) -> anyhow::Result<bool> {
        let fault = self.faults.lock().unwrap().as_mut().map(|random| random.u8(..8));
        anyhow::ensure!(fault != Some(0), "the store is full");
        let mut objects = self.objects.lock().unwrap();
        let is_new = !objects.contains_key(name);
        self.created.lock().unwrap().extend(is_new.then(|| name.to_owned()));
        objects.entry(name.to_owned()).or_insert_with(|| bytes.to_vec());
        anyhow::ensure!(fault != Some(1), "the answer is lost");
        Ok(is_new)
    }

    fn read(&self, name: &str, limit: usize) -> anyhow::Result<Option<Vec<u8>>> {
        *self.lookups.lock().unwrap() += 1;
        Ok(self.objects.lock().unwrap().get(name).map(|bytes| bytes[..limit.min(bytes.len())].to_vec()))
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        *self.lookups.lock().unwrap() += 1;
        let objects = self.objects.lock().unwrap();
        let prefix = format!("{folder}/");
        let prefix = prefix.trim_start_matches('/');
        let inside = objects.range(prefix.to_owned()..).map_while(|(name, _)| name.strip_prefix(prefix));
        let mut names: Vec<String> = inside.map(|name| name.split('/').next().unwrap().to_owned()).collect();
        names.dedup();
        Ok(names)
    }

    fn delete(&self, names: &[String]) -> anyhow::Result<()> {
        self.objects.lock().unwrap().retain(|name, _| !names.contains(name));
        Ok(())
    }

    fn describe(&self, name: &str) -> String {
        format!("store/{name}")
    }
}

#[derive(Clone)]
pub struct Commit {
    pub moment: Moment,
    pub events: Vec<FollowEvent>,
    pub state: State,
}

/// Commit N has the index 2 N + 2, and comes 1,000 µs after the one before.
pub struct Model {
    pub random: Rng,
    pub commits: Vec<Commit>,
    /// The fingerprint of its next commits.
    pub check: u32,
}

impl Model {
    pub fn new(seed: u64, history: u64, time_us: u64) -> Self {
        let moment = Moment { position: Position { check: 9, ..Position::new(history, 1, 2) }, time_us };
        let first = Commit { moment, events: Vec::new(), state: State::new() };
        Self { random: Rng::with_seed(seed), commits: vec![first], check: 9 }
    }

    pub fn last(&self) -> &Commit {
        self.commits.last().unwrap()
    }

    pub fn commit(&mut self) {
        self.commit_at(self.last().moment.time_us + 1000);
    }

    pub fn commit_at(&mut self, time_us: u64) {
        let mut state = self.last().state.clone();
        let mut moment = self.last().moment;
        moment.position.index += 2;
        moment.time_us = time_us;
        moment.position.check = self.check;
        let random = &mut self.random;
        let name = NAMES[random.usize(..NAMES.len())].to_vec();
        let mut events = Vec::new();
        if random.u8(..20) == 0 {
            state.remove(&name);
            events.push(FollowEvent::Deleted { name });
        } else {
            let pages = state.entry(name.clone()).or_default();
            let page_count = (pages.is_empty() || random.u8(..4) == 0).then(|| random.u32(1..20));
            pages.resize(page_count.map_or(pages.len(), |count| count as usize), Arc::new(vec![0; SIZE]));
            events.push(FollowEvent::Database { name, page_size: SIZE as u32, page_count });
            let is_large = random.u8(..8) == 0;
            for (page, number) in pages.iter_mut().zip(1..) {
                if is_large || random.u8(..4) == 0 {
                    let start = if is_large { 0 } else { random.usize(..SIZE - 50) };
                    random.fill(&mut Arc::make_mut(page)[start..if is_large { SIZE } else { start + 50 }]);
                    events.push(FollowEvent::Pages(PageImages {
                        numbers: vec![number],
                        images: page.to_vec(),
                    }));
                }
            }
        }
        events.push(FollowEvent::EntryEnd { position: moment.position, time: time(moment) });
        self.commits.push(Commit { moment, events, state });
    }

    /// The events of a copy of the newest state.
    pub fn copy(&self) -> Vec<FollowEvent> {
        let Commit { moment, state, .. } = self.last();
        let history = moment.position.history;
        let mut events = vec![FollowEvent::CopyBegin { reason: CopyReason::NoPosition, history, bytes: 0 }];
        for (name, pages) in state {
            let page_count = Some(pages.len() as u32);
            events.push(FollowEvent::Database { name: name.clone(), page_size: SIZE as u32, page_count });
            let page = |(page, number): (&Arc<Vec<u8>>, u32)| PageImages {
                numbers: vec![number],
                images: page.to_vec(),
            };
            events.extend(pages.iter().zip(1..).map(page).map(FollowEvent::Pages));
        }
        events.push(FollowEvent::CopyEnd { position: moment.position, time: time(*moment) });
        events
    }
}

fn time(moment: Moment) -> CommitTime {
    CommitTime { earliest_us: 0, latest_us: moment.time_us }
}

/// One session of an archiver.
pub struct Writer {
    pub log: Log,
    keys: Option<Arc<dyn Encrypt>>,
    pub appender: Appender,
    batcher: Batcher,
    /// The index up to which it has had the events.
    index: u64,
    has_written: bool,
    /// The number from which on the base that is under way gets its record.
    base_begun: Option<u64>,
}

impl Writer {
    /// With `has_gap`, the log no longer reaches back to the archive.
    pub fn start(store: &Arc<Memory>, model: &Model, has_gap: bool, keys: Option<Arc<dyn Encrypt>>) -> Self {
        let log = Log { store: store.clone(), timeline: model.last().moment.position.history };
        let appender = Appender::open(log.clone(), keys.clone()).unwrap().0;
        // Fewer slots than pages.
        let mut batcher = Batcher::new(
            PageCache::new(tempfile::tempfile().unwrap(), 16 * SIZE as u64),
            appender.last().map_or(0, |last| last.to.time_us),
        );
        let stored = if has_gap { None } else { appender.last().map(|last| last.to.position.index) };
        if stored.is_none() {
            model.copy().iter().for_each(|event| batcher.handle_event(event));
        }
        let index = stored.unwrap_or(model.last().moment.position.index);
        batcher.handle_event(&FollowEvent::Heartbeat {
            position: Position::new(0, 0, index),
            now_us: 0,
            is_newest: false,
        });
        Self { log, keys, appender, batcher, index, has_written: false, base_begun: None }
    }

    /// Takes so many of the commits that it lacks.
    pub fn receive(&mut self, model: &Model, count: usize) {
        for commit in model.commits.iter().skip(self.index as usize / 2).take(count) {
            commit.events.iter().for_each(|event| self.batcher.handle_event(event));
            self.index = commit.moment.position.index;
        }
    }

    /// Stores so many chunks. Returns false if it is overtaken.
    pub fn store(&mut self, count: usize) -> bool {
        self.batcher.flush();
        for chunk in std::iter::from_fn(|| self.batcher.poll_chunk()).take(count) {
            while let Err(error) = self.appender.check_end().and_then(|()| self.appender.write(&chunk)) {
                if matches!(error, ArchiverFault::Overtaken | ArchiverFault::EndLost(_)) {
                    return false;
                }
            }
            self.has_written |= !matches!(chunk, Chunk::Part(_));
            if matches!(chunk, Chunk::Base(_)) {
                self.base_begun = None;
            }
        }
        true
    }

    pub fn catch_up(&mut self, model: &Model) {
        self.receive(model, usize::MAX);
        assert!(self.store(usize::MAX));
    }

    /// Uploads a copy of the newest state beside the stream.
    pub fn add_base(&mut self, model: &Model) {
        if !self.has_written || self.base_begun.is_some() {
            return;
        }
        let Some(last) = self.appender.last() else {
            return;
        };
        self.batcher.begin_base();
        let mut upload = Upload::new(last.number + 1).unwrap();
        let mut batcher = Batcher::default();
        model.copy().iter().for_each(|event| batcher.handle_event(event));
        while let Some(chunk) = batcher.poll_chunk() {
            match chunk {
                Chunk::Part(part) => {
                    while upload.add_part(&self.log, self.keys.as_deref(), &part).is_err() {}
                }
                Chunk::Copy(payload, moment) => {
                    self.batcher.handle_base(UploadedBase { upload, payload, moment })
                }
                Chunk::Entries(..) | Chunk::Base(_) => unreachable!(),
            }
        }
        self.base_begun = Some(last.number + 1);
    }

    pub fn expire(&mut self, now_us: u64, keep_us: u64) {
        if !self.has_written || self.base_begun.is_some() {
            return;
        }
        let Some(last) = self.appender.last() else {
            return;
        };
        let mut retention = Retention::load(self.log.clone()).unwrap();
        self.appender.keep_from(retention.keep_from(&last, now_us, keep_us).unwrap());
        retention.sweep(&last).unwrap();
    }
}

pub fn open(store: &Arc<Memory>) -> Archive {
    Archive::open(store.clone(), None, None).unwrap()
}

pub fn restore(store: &Arc<Memory>, target: Target) -> Result<(Moment, State), String> {
    restore_from(store.clone(), None, target)
}

pub fn restore_from(
    store: Arc<dyn Store>,
    keys: Option<Arc<dyn Decrypt>>,
    target: Target,
) -> Result<(Moment, State), String> {
    let restore = || {
        let directory = tempfile::tempdir()?;
        let mut files = DatabaseFiles::open(&directory.path().join("files"))?;
        let mut replay = Archive::open(store, keys, None)?.replay(target, None)?;
        while let Some(event) = replay.next_event(&files)? {
            files.apply(&event)?;
        }
        anyhow::Ok((replay.moment().unwrap(), state_of(&files)))
    };
    restore().map_err(|error| format!("{error:#}"))
}

pub fn state_of(files: &DatabaseFiles) -> State {
    let pages =
        |path| std::fs::read(path).unwrap().chunks(SIZE).map(|page| Arc::new(page.to_vec())).collect();
    files.paths().map(|(name, path)| (name.to_vec(), pages(path))).collect()
}

/// Fails unless the target gives this commit.
#[track_caller]
pub fn assert_restores(store: &Arc<Memory>, target: Target, commit: &Commit) {
    let (moment, state) = restore(store, target).unwrap();
    assert_eq!(moment, commit.moment, "{target}");
    assert!(state == commit.state, "{target} has other pages");
}

pub fn verify(store: &Arc<Memory>) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    open(store).verify(&mut DatabaseFiles::open(&directory.path().join("files")).unwrap(), drop).unwrap()
}
