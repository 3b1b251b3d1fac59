//! One node on a small disk: clients insert, rewrite and delete, readers idle, and another program takes space.
//!
//! Checked, whenever a write stays refused for minutes:
//! - Nothing that the node could do would free space: no file is obsolete, no slot of the page file is unused, no old
//!   reader keeps pages, and no snapshot that would cut the log fits. Its size is found by writing it to another disk.
//! - Unless the other program has interfered, the data is really too large for the disk.

mod quota;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dqlite::base::{Prng, Time};
use dqlite::codec::client::{Context, FrameReader, OwnedParams, Param, Request, Response, Schema};
use dqlite::codec::membership::SnapshotMeta;
use dqlite::disk::{Disk, SimulatedDisk};
use dqlite::engine::ConnectionId;
use dqlite::format::names::FileName;
use dqlite::node::effect::{SnapshotForm, SnapshotJob};
use dqlite::pages::{MemoryBudget, View};
use dqlite::runtime::settings::MemorySetting;
use dqlite::runtime::snapshot::write::write;
use dqlite::storage::snapshots::Compression;

use super::node::{Node, SEGMENT_BYTES};

const PAGE: u64 = 4096;
const FULL: u64 = 13;
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Longer than the age of an old reader and the longest pause between snapshots together.
const PATIENCE_S: u64 = 150;

/// Space that the checks leave to metadata, to the last segment, and to the pages of one transaction.
const SLACK: u64 = 3 * SEGMENT_BYTES;

/// Counts of the situations that a run has covered.
#[derive(Debug, Default)]
pub struct Counts {
    /// Writes that succeeded after a refusal, and those that never did.
    pub recovered: u64,
    pub stuck: u64,
}

pub struct SmallDisk<'a> {
    prng: Prng,
    disk: SimulatedDisk,
    capacity: u64,
    memory: MemorySetting,
    node: Node,
    connections: u64,
    writers: BTreeMap<&'static str, ConnectionId>,
    /// Rows of each database.
    rows: BTreeMap<&'static str, u64>,
    /// The peak size that the databases have reached.
    peak: u64,
    has_neighbour: bool,
    counts: &'a mut Counts,
}

impl<'a> SmallDisk<'a> {
    pub fn new(seed: u64, counts: &'a mut Counts) -> Self {
        let mut prng = Prng::new(seed);
        let disk = SimulatedDisk::new(seed);
        let capacity = (100 + prng.below(200)) * PAGE;
        disk.set_capacity(Some(capacity));
        let bytes = usize::try_from((16 + prng.below(48)) * PAGE).unwrap();
        let memory = match prng.below(4) {
            0 => MemorySetting::Unset,
            1 => MemorySetting::Budget(MemoryBudget { bytes, table_above: prng.below(capacity) }),
            _ => MemorySetting::Budget(MemoryBudget::new(bytes)),
        };
        let node = Node::start_with(Time(0), &disk, memory, &mut prng).unwrap();
        let writers = BTreeMap::new();
        let rows = BTreeMap::new();
        let has_neighbour = prng.below(3) == 0;
        Self {
            prng,
            disk,
            capacity,
            memory,
            node,
            connections: 0,
            writers,
            rows,
            peak: 0,
            has_neighbour,
            counts,
        }
    }

    pub fn run(mut self) -> Result<(), String> {
        let compresses = self.prng.below(2) == 0;
        for _ in 0..250 {
            let name = NAMES[usize::try_from(self.prng.below(3)).unwrap()];
            let rows = self.rows.get(name).copied();
            let pad: Vec<u8> = (0..3900).map(|_| if compresses { 0 } else { self.byte() }).collect();
            let (sql, after) = match (self.prng.below(40), rows) {
                (_, None) => ("CREATE TABLE t(id INTEGER PRIMARY KEY, pad)".to_owned(), Some(0)),
                (0, _) => ("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT".to_owned(), None),
                (1, _) => {
                    self.leave_reader(name);
                    continue;
                }
                (2, _) if self.has_neighbour => {
                    let left = self.disk.used_bytes() + self.prng.below(40) * PAGE;
                    let takes = self.prng.below(2) == 0;
                    self.disk.set_capacity(Some(if takes { left.min(self.capacity) } else { self.capacity }));
                    continue;
                }
                (..16, Some(rows @ 1..)) => {
                    let id = 1 + self.prng.below(rows);
                    let mark = self.prng.below(100);
                    (format!("UPDATE t SET pad = substr(?, {mark} + 1) WHERE id = {id}"), Some(rows))
                }
                (_, Some(rows)) => ("INSERT INTO t(pad) VALUES(?)".to_owned(), Some(rows + 1)),
            };
            if self.write(name, &sql, &pad)? {
                self.note_rows(name, after);
            } else {
                self.counts.stuck += 1;
                self.check_stuck().map_err(|text| format!("{text}; {}", self.describe()))?;
                return self.grow_disk();
            }
        }
        Ok(())
    }

    fn byte(&mut self) -> u8 {
        self.prng.next_u64().to_le_bytes()[3]
    }

    fn note_rows(&mut self, name: &'static str, rows: Option<u64>) {
        if let Some(rows) = rows {
            self.rows.insert(name, rows);
        } else {
            self.rows.remove(name);
            self.disconnect(name);
        }
        self.peak = self.peak.max(self.rows.values().map(|rows| (rows + 3) * PAGE).sum());
    }

    /// With more space the same node accepts writes again, and a start finds every row.
    fn grow_disk(mut self) -> Result<(), String> {
        self.disk.set_capacity(None);
        if !self.write("last", "CREATE TABLE t(a)", &[])? {
            return Err("writes stay refused on a large disk".to_owned());
        }
        self.node = Node::start_with(self.node.now, &self.disk.fork(0), self.memory, &mut self.prng)?;
        self.writers.clear();
        for (name, rows) in self.rows.clone() {
            // Fails, with an overflow, unless the count is right.
            let count =
                format!("CREATE TABLE c AS SELECT abs(-9223372036854775807 - (count(*) != {rows})) FROM t");
            self.write(name, &count, &[])?;
        }
        Ok(())
    }

    fn leave_reader(&mut self, name: &str) {
        if let Ok(conn) = self.open(name) {
            // It may be refused.
            let _ = self.exec(conn, "BEGIN; SELECT count(*) FROM t", &[]);
        }
    }

    /// Repeats the write while the disk is full; returns whether it succeeded in the end.
    fn write(&mut self, name: &'static str, sql: &str, pad: &[u8]) -> Result<bool, String> {
        for attempt in 0..PATIENCE_S / 3 {
            let conn = self.writers.get(name).copied().map_or_else(|| self.open(name), Ok);
            match conn.and_then(|conn| {
                self.writers.insert(name, conn);
                self.exec(conn, sql, pad)
            }) {
                Ok(()) => {
                    self.counts.recovered += u64::from(attempt > 0);
                    return Ok(true);
                }
                Err((FULL, _)) => self.disconnect(name),
                Err((code, text)) => return Err(format!("{sql}: {code} {text}; {}", self.describe())),
            }
            self.settle();
            self.node.pass(Duration::from_secs(3));
            self.settle();
        }
        Ok(false)
    }

    fn disconnect(&mut self, name: &str) {
        if let Some(conn) = self.writers.remove(name) {
            self.node.core.handle_gone(conn, self.node.now);
            self.node.collect();
        }
    }

    fn open(&mut self, name: &str) -> Result<ConnectionId, (u64, String)> {
        self.connections += 1;
        let conn = self.node.connect(self.connections);
        self.call(conn, &Request::Open { filename: name.as_bytes(), flags: 0, vfs: b"" }).map(|()| conn)
    }

    fn exec(&mut self, conn: ConnectionId, sql: &str, pad: &[u8]) -> Result<(), (u64, String)> {
        let blob = [Param::Blob(pad)];
        let params = OwnedParams::new(if sql.contains('?') { &blob[..] } else { &[] });
        let sql = sql.as_bytes();
        let params = params.view();
        self.call(conn, &Request::ExecSql { schema: Schema::V0, db: 0, sql, params })
    }

    /// Runs the node's threads in a random order until the answer has come. Snapshots take many writes' time.
    fn call(&mut self, conn: ConnectionId, request: &Request<'_>) -> Result<(), (u64, String)> {
        self.node.receive(conn, &request.encode().unwrap());
        let mut frames = FrameReader::new(1 << 20);
        for _ in 0..10_000 {
            match self.prng.below(16) {
                0..4 => self.node.run_job(0),
                4..8 => self.node.run_disk(1),
                8..13 => self.node.deliver(),
                13 => self.node.run_pages(),
                14 => self.node.prepare(4),
                _ if self.prng.below(4) == 0 => self.node.run_snapshot(),
                _ => self.node.pass(Duration::from_millis(10)),
            }
            self.node.answer(conn, &mut frames, usize::MAX);
            if let Some(frame) = frames.next_frame().unwrap() {
                return match Response::decode(frame, Context::default()).unwrap() {
                    Response::Failure { code, text } => Err((code, String::from_utf8_lossy(text).into())),
                    _ => Ok(()),
                };
            }
        }
        Err((0, "no answer".to_owned()))
    }

    /// A full page file asks for space with each attempt, so the work may never end.
    fn settle(&mut self) {
        for _ in 0..12 {
            self.node.run_job(0);
            self.node.run_disk(usize::MAX);
            (0..4).for_each(|_| self.node.deliver());
            self.node.run_snapshot();
        }
    }

    fn check_stuck(&mut self) -> Result<(), String> {
        let budget = if let MemorySetting::Budget(budget) = self.memory { Some(budget) } else { None };
        // A snapshot of the C library's form is written beside the last one.
        let enough = budget.map_or(2 * self.peak, |budget| self.peak + budget.bytes as u64) + 3 * SLACK;
        if !self.has_neighbour && self.capacity >= enough {
            return Err(format!("{enough} bytes should be enough"));
        }
        let files = self.disk.list().unwrap();
        let snapshot = self.node.core.stats().snapshot;
        let mut obsolete = 0;
        let mut log = 0;
        for (name, bytes) in &files {
            match FileName::parse(name) {
                FileName::SnapshotData(name) if name.index < snapshot => obsolete += bytes,
                FileName::Closed(_, last) if last <= snapshot => obsolete += bytes,
                FileName::Closed(..) => log += bytes,
                _ => {}
            }
        }
        if obsolete > 0 {
            return Err(format!("{obsolete} bytes are obsolete"));
        }
        let store = self.node.page_file().map(|file| file.store().stats());
        // A spill that fails leaves the slots that it had got, for the next attempt.
        if let Some(stats) = store.filter(|stats| stats.free > stats.held) {
            return Err(format!("{} bytes of the page file are unused", stats.free));
        }
        let databases = self.node.databases();
        if databases.iter().any(|database| !database.pins_beyond_in_file(0).is_empty()) {
            return Err("an old reader keeps pages".to_owned());
        }
        let databases = databases.iter().map(|it| (it.name().to_vec(), it.pin(View::Committed))).collect();
        let job = SnapshotJob { meta: SnapshotMeta::default(), form: SnapshotForm::Pages, databases };
        let running = AtomicBool::new(false);
        let pages =
            write(SimulatedDisk::new(0), None, job, &Compression::new(self.node.compress), 1, &running)
                .map_err(|failure| failure.text)?
                .bytes;
        // Above the size that C accepts, each snapshot is a page table, however well the pages would compress.
        let needs_table =
            budget.is_some_and(|it| it.wants_table(self.node.core.stored_state().database_bytes));
        let cost = store.map_or(pages, |stats| if needs_table { stats.held } else { pages.min(stats.held) });
        let free = self.disk.free_bytes().unwrap();
        if log > SEGMENT_BYTES && free >= cost + 2 * PAGE {
            return Err(format!("a snapshot of {cost} bytes would cut {log} bytes of log"));
        }
        Ok(())
    }

    fn describe(&self) -> String {
        let mut disk = self.disk.clone();
        let store = self.node.page_file().map(|file| file.store().stats());
        let free = disk.free_bytes().unwrap();
        let files = disk.list().unwrap();
        let Self { capacity, memory, rows, .. } = self;
        format!("{free} of {capacity} bytes free, {memory:?}, rows {rows:?}, {store:?}, {files:?}")
    }
}
