//! Page tables and their page file: a power cut or a full disk at every operation of spills, snapshots, deletions,
//! starts, installations and conversions; and page files that do not belong to their directory.
//!
//! The log holds barriers only. The database after each entry is known, so every snapshot can be compared with it.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dqlite::base::{Entry, EntryKind, Index, NodeId, PageNo, Payload, Role, Term};
use dqlite::codec::membership::{Configuration, Server, SnapshotMeta};
use dqlite::disk::simulated::{Fault, Survival};
use dqlite::disk::{Disk, SimulatedDisk};
use dqlite::format::names::closed_name;
use dqlite::format::snapshot::{SnapshotDatabase, decode_data};
use dqlite::node::effect::{SnapshotForm, SnapshotJob};
use dqlite::pages::{Database, MemoryBudget, Page, PageEvent, View};
use dqlite::runtime::load::{StartOptions, load};
use dqlite::runtime::page_file::offline;
use dqlite::runtime::settings::MemorySetting;
use dqlite::runtime::snapshot::pages::{SnapshotPages, committed};
use dqlite::runtime::snapshot::write::write;
use dqlite::storage::loader::{self, LoadOptions};
use dqlite::storage::page_file::{PageFile, table_snapshots};
use dqlite::storage::snapshots::Compression;
use dqlite::storage::snapshots::{SnapshotSource, complete_snapshots};
use dqlite::storage::{DirectoryWriter, SnapshotHeader, WriterConfig};

const PAGES: u32 = 10;
const LOAD: LoadOptions = LoadOptions { auto_recovery: true, id: NodeId(1), wall_ns: 1 };
const TABLES: MemorySetting = MemorySetting::Budget(MemoryBudget { bytes: 0, table_above: 0 });

type Done<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// A page after the entry `index`: each entry changes a third of them.
fn image(no: u32, index: u64) -> Arc<[u8]> {
    if no == 1 {
        let empty = Database::new(b"test", 4096, 3_040_001).pin(View::Committed);
        let mut first = empty.held(PageNo(1)).unwrap().as_slice().to_vec();
        first[28..32].copy_from_slice(&PAGES.to_be_bytes());
        return first.into();
    }
    (((index + u64::from(no)) / 3) << 8 | u64::from(no)).to_le_bytes().repeat(512).into()
}

fn images(index: u64) -> Vec<Arc<[u8]>> {
    (1..=PAGES).map(|no| image(no, index)).collect()
}

fn meta(index: u64) -> SnapshotMeta {
    let servers = vec![Server { id: NodeId(1), address: "1".to_owned(), role: Role::Voter }];
    SnapshotMeta {
        index: Index(index),
        term: Term(1),
        configuration: Configuration { servers },
        configuration_index: Index(1),
    }
}

/// The parts of a node that use the disk.
struct Node {
    disk: SimulatedDisk,
    writer: DirectoryWriter<SimulatedDisk>,
    file: Option<Arc<PageFile>>,
    database: Arc<Database>,
    /// The index of the snapshot that it started from.
    from: u64,
}

impl Node {
    fn start(disk: &SimulatedDisk, memory: MemorySetting) -> Done<Self> {
        let mut disk = disk.clone();
        let bootstrapped = loader::bootstrap(&mut disk, NodeId(1), "1")?;
        let mut loaded =
            load(&mut disk, &StartOptions { load: LOAD, bootstrapped, memory, compress: true }, offline)?;
        let database =
            loaded.restored.databases.pop().unwrap_or_else(|| Database::new(b"test", 4096, 3_040_001));
        loaded.page_file.iter().for_each(|file| file.store().attach(&database));
        let config = WriterConfig { segment_bytes: 4096, prewrite: false, ..WriterConfig::default() };
        let writer = DirectoryWriter::new(disk.clone(), loaded.writer, config);
        Ok(Self { disk, writer, file: loaded.page_file, database, from: loaded.restored.snapshot.0.0 })
    }

    fn index(&self) -> u64 {
        self.writer.next_index().0 - 1
    }

    fn read(&self) -> Done<Vec<Arc<[u8]>>> {
        let version = self.database.pin(View::Committed);
        (1..=PAGES)
            .map(|no| Ok(version.scan(PageNo(no))?.map(|page| page.shared()).unwrap_or_default()))
            .collect()
    }

    fn commit(&mut self) -> Done {
        let index = self.writer.next_index();
        let payload = Payload::from_bytes(&[0; 8]);
        self.writer.append(&[vec![Entry { index, term: Term(1), kind: EntryKind::Barrier, payload }]])?;
        let changed = (1..).zip(images(index.0)).zip(self.read()?).filter(|((_, new), old)| new != old);
        self.database.apply_pages(changed.map(|((no, new), _)| (PageNo(no), Page::from(new))).collect())?;
        Ok(())
    }

    fn spill(&mut self) -> Done {
        match self.file.as_ref().and_then(|file| file.maintain(&mut self.disk).pop()) {
            Some(PageEvent::Full(text) | PageEvent::Failed(text)) => Err(text.into()),
            _ => Ok(()),
        }
    }

    fn pin(&self) -> SnapshotJob {
        let version = self.database.pin(View::Committed);
        let has_table = self.file.as_ref().is_some_and(|it| it.store().budget().wants_table(version.bytes()));
        let form = if has_table { SnapshotForm::Table } else { SnapshotForm::Pages };
        SnapshotJob { meta: meta(self.index()), form, databases: vec![(b"test".to_vec(), version)] }
    }

    /// Commits and spills between the pin and the snapshot's writing, and afterwards.
    fn snapshot(&mut self) -> Done<u64> {
        self.commit()?;
        let job = self.pin();
        let index = self.index();
        self.commit().and_then(|()| self.spill())?;
        let files = write(
            self.disk.clone(),
            self.file.as_deref(),
            job,
            &Compression::new(true),
            1,
            &AtomicBool::new(false),
        )
        .map_err(|failure| failure.text)?;
        self.spill()?;
        self.writer.install_snapshot_files(files, 0)?;
        self.commit().and_then(|()| self.spill()).map(|()| index)
    }

    /// Installs a leader's snapshot.
    fn install(&mut self) -> Done<u64> {
        let file = self.file.clone().unwrap();
        let index = self.index() + 10;
        let import = SnapshotPages::for_table(&file);
        let pages = images(index).into_iter().map(|image| import.add(image)).collect::<Result<_, _>>()?;
        self.spill()?;
        let fresh = import.databases(&[SnapshotDatabase {
            name: b"test".to_vec(),
            page_size: 4096,
            n_pages: PAGES,
            pages,
        }])?;
        let files = file
            .write_snapshot(&mut self.disk, &SnapshotHeader::new(meta(index), 1), committed(&fresh))
            .map_err(|failure| failure.text)?;
        self.writer.restore_snapshot(files)?;
        self.database.restore_from(&fresh[0])?;
        self.spill().map(|()| index)
    }

    fn source(&self, index: u64) -> Done<SnapshotSource<SimulatedDisk>> {
        Ok(SnapshotSource::open(&self.disk, self.file.as_deref(), (Term(1), Index(index)), None)?)
    }

    /// The databases of the start are right, and so is each snapshot of the directory.
    fn check(&mut self) -> Done {
        if self.from > 0 && self.read()? != images(self.from) {
            return Err("the node starts with other pages".into());
        }
        self.commit().and_then(|()| self.spill())?;
        complete_snapshots(&self.disk.list()?)
            .iter()
            .try_for_each(|name| check_sent(self.source(name.index.0)?))
    }
}

fn check_sent(mut source: SnapshotSource<SimulatedDisk>) -> Done {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    let is_right = decode_data(bytes.as_slice(), source.data_bytes)?[0].pages == images(source.meta.index.0);
    if is_right { Ok(()) } else { Err("a peer gets other pages".into()) }
}

/// A budget is set, lost, removed and set again. `durable`: the newest snapshot that was reported.
fn life(disk: &SimulatedDisk, durable: &mut u64) -> Done {
    *durable = Node::start(disk, MemorySetting::Unset)?.snapshot()?;
    let mut node = Node::start(disk, TABLES)?;
    for _ in 0..3 {
        *durable = node.snapshot()?;
    }
    *durable = node.install()?;
    *durable = node.snapshot()?;
    Node::start(disk, MemorySetting::Unset)?.commit()?;
    Node::start(disk, MemorySetting::Unlimited)?.commit()?;
    Node::start(disk, TABLES).map(drop)
}

/// The fault at each operation of a life, and the next start.
fn sweep(fault: Fault, survivals: &[Survival], ignored: Option<&str>) -> Done {
    let whole = SimulatedDisk::new(0);
    life(&whole, &mut 0)?;
    for number in 0..whole.operations() {
        let disk = SimulatedDisk::new(number);
        let mut durable = 0;
        disk.ignore_syncs(ignored);
        disk.fail_at(number, fault);
        let _failed = life(&disk, &mut durable);
        for (seed, survival) in (number * 10..).zip(survivals) {
            let disk = disk.fork(seed);
            disk.crash(*survival);
            let checked = Node::start(&disk, TABLES).and_then(|mut node| {
                if node.from < durable { Err("a snapshot is lost".into()) } else { node.check() }
            });
            checked.map_err(|error| format!("{fault:?} at operation {number}, {survival:?}: {error}"))?;
        }
    }
    Ok(())
}

const SURVIVALS: [Survival; 4] = [Survival::Nothing, Survival::Everything, Survival::Torn, Survival::Torn];

#[test]
fn after_a_power_cut_at_any_operation_each_snapshot_has_its_pages() {
    sweep(Fault::PowerOff, &SURVIVALS, None).unwrap();
}

#[test]
fn a_full_or_broken_disk_at_any_operation_harms_no_snapshot() {
    sweep(Fault::NoSpace, &[Survival::Everything], None).unwrap();
    sweep(Fault::Broken, &[Survival::Torn], None).unwrap();
}

#[test]
fn the_syncs_of_the_page_file_and_behind_a_deleted_table_are_needed() {
    for class in ["sync pages: write", "sync_dir: unlink snapshot-#-#-#, unlink snapshot-#-#-#.meta"] {
        assert!(sweep(Fault::PowerOff, &SURVIVALS, Some(class)).is_err(), "{class}");
    }
}

/// A node whose log no longer begins with the first entry.
fn with_tables(disk: &SimulatedDisk) -> Node {
    let mut node = Node::start(disk, TABLES).unwrap();
    node.install().and_then(|_| node.snapshot()).unwrap();
    node
}

#[test]
fn a_snapshot_that_is_being_sent_keeps_its_pages_and_the_file_does_not_grow_for_ever() {
    let disk = SimulatedDisk::new(1);
    let mut node = with_tables(&disk);
    let source = node.snapshot().and_then(|index| node.source(index)).unwrap();
    (0..30).try_for_each(|_| node.snapshot().map(drop)).unwrap();
    check_sent(source).unwrap();
    assert!(disk.content("pages").unwrap().len() < 7 * PAGES as usize * 4096);
}

#[test]
fn after_a_failed_sync_there_is_no_further_table_and_the_node_is_told() {
    let disk = SimulatedDisk::new(1);
    let mut node = with_tables(&disk);
    let file = node.file.clone().unwrap();
    disk.fail_at(0, Fault::Broken);
    let text = file.flush().unwrap_err();
    assert_eq!(text, "sync pages: the medium is broken");
    assert_eq!(
        write(disk.clone(), Some(&file), node.pin(), &Compression::new(true), 1, &AtomicBool::new(false))
            .unwrap_err()
            .text,
        text
    );
    assert_eq!(file.maintain(&mut node.disk), [PageEvent::Failed(text)]);
}

fn contents(disk: &SimulatedDisk) -> Vec<(Option<Vec<u8>>, String)> {
    disk.clone().list().unwrap().into_iter().map(|(name, _)| (disk.content(&name), name)).collect()
}

#[test]
fn a_page_file_that_does_not_belong_is_refused_in_words_and_nothing_changes() {
    let running = SimulatedDisk::new(1);
    let other = SimulatedDisk::new(2);
    let mut node = with_tables(&running);
    let _other = with_tables(&other);
    let [earlier, now, later] =
        [(); 3].map(|()| node.snapshot().and_then(|_| node.snapshot()).map(|_| running.fork(1)).unwrap());
    let pages = |disk: &SimulatedDisk| disk.content("pages");
    for (file, expected) in [
        (None, "file 'pages': missing or empty"),
        (pages(&now).map(|bytes| bytes[..8192].to_vec()), "bytes, found 8192"),
        (pages(&now).map(|bytes| [b"x", &bytes[1..]].concat()), "expected the header of a page file"),
        (pages(&other), "it belongs to another node"),
        (pages(&earlier), "expected generation 6, found 3 to 4: it was copied at a different time"),
        (pages(&later), "expected generation 6, found 7 to 8: it was copied at a different time"),
    ] {
        for memory in [TABLES, MemorySetting::Unset, MemorySetting::Unlimited] {
            let mut disk = now.fork(1);
            disk.unlink("pages").unwrap();
            file.iter().for_each(|bytes| disk.put("pages", bytes));
            let before = contents(&disk);
            let text = Node::start(&disk, memory).err().unwrap().to_string();
            assert!(text.contains(expected) && contents(&disk) == before, "{text}");
        }
    }
    Node::start(&now, TABLES).unwrap().check().unwrap();
}

#[test]
fn a_start_goes_on_from_the_older_table_where_the_newer_one_is_damaged() {
    let mut disk = SimulatedDisk::new(1);
    drop(with_tables(&disk));
    let [older, newer] = table_snapshots(&mut disk).unwrap()[..] else { panic!("two expected") };
    let name = dqlite::format::names::snapshot_name(newer);
    disk.put(&name, &disk.content(&name).unwrap()[..100]);
    let mut node = Node::start(&disk, TABLES).unwrap();
    assert_eq!(node.from, older.index.0);
    node.check().unwrap();
}

#[test]
fn a_start_and_a_look_at_the_log_read_neither_pages_nor_the_data_of_old_entries() {
    let mut disk = SimulatedDisk::new(1);
    let mut node = Node::start(&disk, TABLES).unwrap();
    for _ in 0..3 {
        let index = node.writer.next_index();
        let payload = Payload::from_bytes(&[1; 1 << 20]);
        node.writer
            .append(&[vec![Entry { index, term: Term(1), kind: EntryKind::Command, payload }]])
            .unwrap();
    }
    let mut first = node.database.pin(View::Committed).held(PageNo(1)).unwrap().as_slice().to_vec();
    // A start drops the pages beyond this size.
    first[28..32].copy_from_slice(&500_u32.to_be_bytes());
    let rest = (2..=500).map(|no| (PageNo(no), image(no, 1).into()));
    node.database
        .apply_pages(std::iter::once((PageNo(1), Arc::<[u8]>::from(first).into())).chain(rest).collect())
        .unwrap();
    let files = write(
        disk.clone(),
        node.file.as_deref(),
        node.pin(),
        &Compression::new(true),
        1,
        &AtomicBool::new(false),
    )
    .unwrap();
    node.writer.install_snapshot_files(files, 100).and_then(|()| node.writer.close()).unwrap();
    let before = disk.read_bytes();
    assert_eq!(loader::load_offline(&mut disk, &LOAD).unwrap().entries.len(), 4);
    assert_eq!(Node::start(&disk, TABLES).unwrap().database.pin(View::Committed).n_pages(), 500);
    assert!(disk.read_bytes() - before < 100_000, "{}", disk.read_bytes() - before);
}

#[test]
fn the_way_back_leaves_neither_table_nor_page_file_and_another_programs_file_stays() {
    let mut disk = SimulatedDisk::new(1);
    drop(with_tables(&disk));
    assert!(
        Node::start(&disk, MemorySetting::Unset).unwrap().file.is_some(),
        "a lost variable loads nothing"
    );
    Node::start(&disk, MemorySetting::Unlimited).unwrap().check().unwrap();
    assert_eq!((table_snapshots(&mut disk).unwrap(), disk.content("pages")), (vec![], None));
    disk.put("pages", b"of the host");
    assert!(
        Node::start(&disk, MemorySetting::Unset).unwrap().file.is_none() && disk.content("pages").is_some()
    );
}

#[test]
fn the_way_back_compresses_a_snapshot_that_exceeds_a_quota() {
    let before = SimulatedDisk::new(1);
    drop(with_tables(&before));
    let options =
        StartOptions { load: LOAD, bootstrapped: false, memory: MemorySetting::Unlimited, compress: false };
    let mut whole = before.fork(1);
    load(&mut whole, &options, offline).unwrap();
    let is_compressed = |disk: &SimulatedDisk| {
        contents(disk).into_iter().any(|(bytes, _)| bytes.unwrap().starts_with(b"\x04\x22\x4d\x18"))
    };
    assert!(!is_compressed(&whole));
    let mut fallbacks = 0;
    for number in 0..whole.operations() {
        let mut disk = before.fork(1);
        disk.fail_at(number, Fault::NoSpace);
        if load(&mut disk, &options, offline).is_ok() && is_compressed(&disk) {
            Node::start(&disk, MemorySetting::Unlimited).unwrap().check().unwrap();
            fallbacks += 1;
        }
    }
    assert!(fallbacks > 0);
}

#[test]
fn the_page_file_is_gone_before_the_way_back_loads_all_pages() {
    let before = SimulatedDisk::new(1);
    drop(with_tables(&before));
    let whole = before.fork(1);
    Node::start(&whole, MemorySetting::Unlimited).unwrap();
    for number in 0..whole.operations() {
        let disk = before.fork(1);
        disk.fail_at(number, Fault::PowerOff);
        let _failed = Node::start(&disk, MemorySetting::Unlimited);
        assert!(disk.content("pages").is_none() || disk.read_bytes() < whole.read_bytes(), "at {number}");
    }
}

#[test]
fn a_start_without_room_for_the_page_file_serves_a_small_snapshot_from_memory() {
    let disk = SimulatedDisk::new(1);
    let mut node = Node::start(&disk, MemorySetting::Unset).unwrap();
    let index = node.snapshot().unwrap();
    node.writer.close().unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    assert!(Node::start(&disk, TABLES).unwrap().read().unwrap() == images(index));
}

#[test]
fn starts_that_are_killed_while_they_fill_the_page_file_do_not_make_it_grow() {
    let disk = SimulatedDisk::new(1);
    Node::start(&disk, MemorySetting::Unset).unwrap().snapshot().unwrap();
    for _ in 0..5 {
        disk.fail_at(6, Fault::PowerOff);
        assert!(Node::start(&disk, TABLES).is_err());
        disk.crash(Survival::Everything);
    }
    assert!((2 * 4096..10 * 4096).contains(&disk.content("pages").unwrap().len()));
}

/// Under a quota, Btrfs refuses even a truncation or a rename.
#[test]
fn a_start_whose_repair_is_refused_deletes_obsolete_files_and_loses_nothing() {
    let before = SimulatedDisk::new(1);
    let mut node = Node::start(&before, MemorySetting::Unset).unwrap();
    for _ in 0..2 {
        (0..100).for_each(|_| node.commit().unwrap());
        let files =
            write(before.clone(), None, node.pin(), &Compression::new(true), 1, &AtomicBool::new(false));
        node.writer.install_snapshot_files(files.unwrap(), 1000).unwrap();
    }
    node.commit().unwrap();
    before.put("open-99", &[0; 4096]);
    let budget = MemorySetting::Budget(MemoryBudget::new(0));
    for memory in [MemorySetting::Unset, budget] {
        let assert_complete = |disk: &SimulatedDisk| {
            let mut started = Node::start(disk, memory).unwrap();
            assert_eq!((started.from, started.index()), (node.index() - 1, node.index()));
            started.check().unwrap();
        };
        let whole = before.fork(1);
        Node::start(&whole, memory).unwrap();
        let is_repair = |line: &str| line.starts_with("set_len open-") || line.starts_with("rename open-");
        let repairs: Vec<u64> =
            (0..).zip(whole.take_trace()).filter(|(_, it)| is_repair(it)).map(|it| it.0).collect();
        assert_eq!(repairs.len(), 2);
        for refused in repairs {
            let mut disk = before.fork(1);
            disk.fail_at(refused, Fault::NoSpace);
            Node::start(&disk, memory).unwrap();
            let operations = disk.operations();
            assert_eq!(complete_snapshots(&disk.list().unwrap()).len(), 1);
            assert!(disk.content(&closed_name(Index(1), Index(1))).is_none());
            assert_complete(&disk);
            for number in refused + 1..operations {
                let disk = before.fork(number);
                disk.fail_at(refused, Fault::NoSpace);
                disk.fail_at(number, Fault::PowerOff);
                let _failed = Node::start(&disk, memory);
                disk.crash(Survival::Torn);
                assert_complete(&disk);
            }
        }
    }
}
