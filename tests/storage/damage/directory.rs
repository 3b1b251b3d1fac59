//! Small directories, written by the real writer, with all that their node has acknowledged.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dqlite::base::{Entry, EntryKind, Index, NodeId, PageNo, Payload, Prng, Role, Term};
use dqlite::codec::command::encode_frames;
use dqlite::codec::membership::{Configuration, Server, SnapshotMeta};
use dqlite::disk::{Disk, SimulatedDisk};
use dqlite::format::segment::decode;
use dqlite::node::effect::{SnapshotForm, SnapshotJob};
use dqlite::pages::{Database, MemoryBudget, Page, View};
use dqlite::runtime::load::{LoadedNode, StartOptions, load};
use dqlite::runtime::page_file::offline;
use dqlite::runtime::settings::MemorySetting;
use dqlite::runtime::snapshot::write::write;
use dqlite::storage::loader::{self, LoadOptions};
use dqlite::storage::page_file::PageFile;
use dqlite::storage::snapshots::Compression;
use dqlite::storage::{DirectoryWriter, WriterConfig, WriterState};

pub const ID: NodeId = NodeId(1);
pub const TABLES: MemorySetting = MemorySetting::Budget(MemoryBudget { bytes: 0, table_above: 0 });
/// The pages of the database in snapshots.
pub const PAGES: u32 = 3;

pub type Files = BTreeMap<String, Vec<u8>>;

pub fn files(disk: &SimulatedDisk) -> Files {
    let names = disk.clone().list().unwrap();
    names.into_iter().map(|(name, _)| (name.clone(), disk.content(&name).unwrap())).collect()
}

pub fn disk_of(files: &Files) -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    files.iter().for_each(|(name, bytes)| disk.put(name, bytes));
    disk
}

pub fn start(disk: &SimulatedDisk, memory: MemorySetting) -> Result<LoadedNode, String> {
    let mut disk = disk.clone();
    loader::prepare(&mut disk).map_err(|error| error.to_string())?;
    let bootstrapped = loader::bootstrap(&mut disk, ID, "1").map_err(|error| error.to_string())?;
    let load_options = LoadOptions { auto_recovery: true, id: ID, wall_ns: 1 };
    load(&mut disk, &StartOptions { load: load_options, bootstrapped, memory, compress: true }, offline)
}

pub fn writer(disk: &SimulatedDisk, state: WriterState) -> DirectoryWriter<SimulatedDisk> {
    let config = WriterConfig { segment_bytes: 12 << 10, prewrite: false, ..WriterConfig::default() };
    DirectoryWriter::new(disk.clone(), state, config)
}

pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut prng = Prng::new(seed);
    (0..len.div_ceil(8)).flat_map(|_| prng.next_u64().to_le_bytes()).take(len).collect()
}

/// A page of the snapshot at `index`.
pub fn image(no: u32, index: Index) -> Arc<[u8]> {
    if no == 1 {
        let empty = Database::new(b"test", 4096, 3_040_001).pin(View::Committed);
        let mut first = empty.held(PageNo(1)).unwrap().as_slice().to_vec();
        first[28..32].copy_from_slice(&PAGES.to_be_bytes());
        return first.into();
    }
    noise(index.0 << 8 | u64::from(no), 512).repeat(8).into()
}

/// The content of an entry.
#[derive(Clone)]
pub enum Content {
    /// A transaction with one page of so many bytes. Most of it is free, as in a small table.
    Rows(u32),
    /// A transaction with this page.
    Page(Vec<u8>),
    Barrier,
    /// A configuration of so many voters.
    Voters(u64),
}

pub fn entry(index: Index, term: Term, content: &Content) -> Entry {
    let frames = |page: &[u8]| {
        (
            EntryKind::Command,
            encode_frames(b"test", page.len().try_into().unwrap(), vec![(PageNo(2), page.into())]),
        )
    };
    let (kind, payload) = match content {
        Content::Rows(size) => {
            frames(&[vec![13; 8], vec![0; *size as usize - 208], noise(index.0, 200)].concat())
        }
        Content::Page(page) => frames(page),
        Content::Barrier => (EntryKind::Barrier, Payload::from_bytes(&[0; 8])),
        Content::Voters(count) => (EntryKind::Change, Payload::from_bytes(&voters(*count).encode())),
    };
    Entry { index, term, kind, payload }
}

fn voters(count: u64) -> Configuration {
    let server = |id: u64| Server { id: NodeId(id), address: id.to_string(), role: Role::Voter };
    Configuration { servers: (1..=count).map(server).collect() }
}

/// The directory of the node that began a cluster.
pub struct Directory {
    pub disk: SimulatedDisk,
    pub memory: MemorySetting,
    /// All acknowledged entries.
    pub log: BTreeMap<Index, Entry>,
    /// The first entry of the last write.
    pub last_write: Index,
    pub term: Term,
    pub voters: u64,
    pub writer: DirectoryWriter<SimulatedDisk>,
    configuration_index: Index,
    file: Option<Arc<PageFile>>,
    database: Arc<Database>,
}

impl Directory {
    pub fn new(memory: MemorySetting) -> Self {
        let disk = SimulatedDisk::new(1);
        let loaded = start(&disk, memory).unwrap();
        let database = Database::new(b"test", 4096, 3_040_001);
        loaded.page_file.iter().for_each(|file| file.store().attach(&database));
        Self {
            writer: writer(&disk, loaded.writer),
            disk,
            memory,
            log: [(Index(1), entry(Index(1), Term(1), &Content::Voters(1)))].into(),
            last_write: Index(1),
            term: Term(1),
            voters: 1,
            configuration_index: Index(1),
            file: loaded.page_file,
            database,
        }
    }

    pub fn last(&self) -> Index {
        self.writer.next_index().prev()
    }

    /// One write of these batches.
    pub fn try_write(&mut self, batches: &[&[Content]]) -> Result<(), String> {
        let mut index = self.last();
        self.last_write = index.next();
        let mut next = |content| {
            index = index.next();
            entry(index, self.term, content)
        };
        let batches: Vec<Vec<Entry>> =
            batches.iter().map(|batch| batch.iter().map(&mut next).collect()).collect();
        self.log.extend(batches.iter().flatten().map(|entry| (entry.index, entry.clone())));
        self.writer.append(&batches).map_err(|error| error.to_string())
    }

    /// One write for each.
    pub fn write(&mut self, contents: &[Content]) {
        contents.iter().for_each(|content| self.try_write(&[std::slice::from_ref(content)]).unwrap());
    }

    /// Adds voters until there are so many.
    pub fn grow(&mut self, voters: u64) {
        while self.voters < voters {
            self.voters += 1;
            self.write(&[Content::Voters(self.voters)]);
            self.configuration_index = self.last();
        }
    }

    /// Votes in a new term.
    pub fn elect(&mut self) {
        self.term = Term(self.term.0 + 1);
        [NodeId(0), ID].into_iter().for_each(|vote| self.writer.set_metadata(self.term, vote).unwrap());
    }

    /// Takes a snapshot of the whole log; with `ahead` above 0 it is a leader's, which replaces the log.
    pub fn snapshot(&mut self, ahead: u64, compress: bool) {
        let index = Index(self.last().0 + ahead);
        let pages = (1..=PAGES).map(|no| (PageNo(no), Page::from(image(no, index))));
        self.database.apply_pages(pages.collect()).unwrap();
        let configuration = voters(self.voters);
        let configuration_index = self.configuration_index;
        let job = SnapshotJob {
            meta: SnapshotMeta { index, term: self.term, configuration, configuration_index },
            form: if self.file.is_some() { SnapshotForm::Table } else { SnapshotForm::Pages },
            databases: vec![(b"test".to_vec(), self.database.pin(View::Committed))],
        };
        let files = write(
            self.disk.clone(),
            self.file.as_deref(),
            job,
            &Compression::new(compress),
            1,
            &AtomicBool::new(false),
        );
        match ahead {
            0 => self.writer.install_snapshot_files(files.unwrap(), 0).unwrap(),
            _ => self.writer.restore_snapshot(files.unwrap()).unwrap(),
        }
    }

    /// The open segment with the last write, and the bytes of that write.
    pub fn place_of_last_write(&self) -> Option<(String, Range<usize>)> {
        let files = files(&self.disk);
        let (name, bytes) = files.iter().rfind(|(name, _)| name.starts_with("open-"))?;
        let segment = decode(bytes);
        let is_first = |batch: &&dqlite::format::segment::BatchInfo| batch.mark.unwrap().follows_durable();
        let begin = segment.batches.iter().rfind(is_first)?.offset;
        Some((name.clone(), begin.try_into().unwrap()..segment.used.try_into().unwrap()))
    }
}
