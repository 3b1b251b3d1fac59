use std::fs;

use tempfile::TempDir;

use super::*;
use crate::base::{Index, NodeId, Prng};
use crate::disk::Disk;
use crate::disk::SimulatedDisk;
use crate::disk::simulated::{Fault, Survival};
use crate::pages::page1::{base, is_sound};

/// An SQLite file with `n_pages` pages, which SQLite wrote in its usual mode.
fn sqlite_file(n_pages: u32) -> Vec<u8> {
    let mut first = base(PAGE_BYTES, 3_040_001).as_slice().to_vec();
    first[18..20].fill(1);
    first[28..32].copy_from_slice(&n_pages.to_be_bytes());
    let others = (2..=n_pages).flat_map(|number| number.to_le_bytes().repeat(1024));
    first.into_iter().chain(others).collect()
}

struct Place {
    data: TempDir,
    files: TempDir,
}

impl Place {
    fn new() -> Self {
        Self { data: TempDir::new().unwrap(), files: TempDir::new().unwrap() }
    }

    fn options(&self) -> NodeOptions {
        let address = "127.0.0.1:9".to_owned();
        let directory = self.data.path().to_owned();
        NodeOptions { id: NodeId(7), address, directory, ..NodeOptions::default() }
    }

    fn file(&self, name: &str, bytes: &[u8]) -> DatabaseFile {
        let path = self.files.path().join(name);
        fs::write(&path, bytes).unwrap();
        DatabaseFile { name: name.as_bytes().to_vec(), path }
    }

    fn refused(&self, files: &[DatabaseFile]) -> String {
        let error = restore(&self.options(), files).unwrap_err().to_string();
        let left = fs::read_dir(self.data.path()).unwrap().map(|file| file.unwrap().file_name());
        assert_eq!(left.filter(|name| name != "dqlite-lock").count(), 0, "{error}");
        error
    }
}

#[test]
fn the_databases_are_those_of_the_new_clusters_first_snapshot() {
    let place = Place::new();
    // More than are read at a time, and one that ends with the first part.
    let files = [("a", 1), ("b", 200), ("c", PAGES_AT_ONCE + 1)]
        .map(|(name, count)| place.file(name, &sqlite_file(count)));
    restore(&place.options(), &files).unwrap();
    let options = loader::LoadOptions { auto_recovery: false, id: NodeId(7), wall_ns: 1 };
    let loaded = loader::load(&mut RealDisk::open(place.data.path()).unwrap(), &options).unwrap();
    assert_eq!((loaded.term, loaded.last_index, loaded.entries.len()), (Term(1), Index(2), 0));
    assert_eq!(loaded.configuration.servers[0].address, "127.0.0.1:9");
    let databases = loaded.snapshot.unwrap().databases;
    for (database, file) in databases.iter().zip(&files) {
        let original = fs::read(&file.path).unwrap();
        let (first, others) = database.pages.split_first().unwrap();
        assert!(database.name == file.name && is_sound(first, database.n_pages));
        assert!(others.concat() == original[PAGE_BYTES as usize..], "{}", file.path.display());
    }
    assert_eq!(databases.len(), 3);
    let again = restore(&place.options(), &files).unwrap_err().to_string();
    assert!(again.contains("has a node, or a part of one"), "{again}");
}

#[test]
fn a_database_is_restored_if_it_fits_only_with_all_blocks_compressed() {
    let place = Place::new();
    let mut bytes = sqlite_file(2000);
    let mut prng = Prng::new(1);
    // These pages shrink by only a tenth.
    for page in bytes.chunks_mut(PAGE_BYTES as usize).skip(1) {
        page[..3680].fill_with(|| prng.next_u64().to_le_bytes()[0]);
    }
    let options = NodeOptions { compression: true, ..place.options() };
    let sources = [SourceFile::open(&place.file("a", &bytes)).unwrap()];
    let mut roomy = SimulatedDisk::new(1);
    begin(&mut roomy, &options, &sources).unwrap();
    for limit in [SimulatedDisk::set_capacity, SimulatedDisk::set_quota] {
        let mut disk = SimulatedDisk::new(1);
        limit(&disk, Some(roomy.used_bytes() / 100 * 97));
        begin(&mut disk, &options, &sources).unwrap();
        let load = loader::LoadOptions { auto_recovery: false, id: NodeId(7), wall_ns: 1 };
        let databases = loader::load(&mut disk, &load).unwrap().snapshot.unwrap().databases;
        assert!(databases[0].pages[1..].concat() == bytes[PAGE_BYTES as usize..]);
    }
}

#[test]
fn room_behind_the_last_page_is_no_part_of_the_database() {
    let padded = [sqlite_file(3), vec![0; 8192]].concat();
    assert_eq!(SourceFile::open(&Place::new().file("a", &padded)).unwrap().n_pages, 3);
}

#[test]
fn what_no_node_can_have_is_refused_and_leaves_nothing() {
    let place = Place::new();
    let good = sqlite_file(3);
    let mut large_pages = good.clone();
    large_pages[16..18].copy_from_slice(&[0x20, 0]);
    for (bytes, text) in [
        (&b""[..], "expected an SQLite file"),
        (&b"no database"[..], "expected an SQLite file"),
        (&good[..99], "expected whole pages of 4096 bytes, found 99 bytes"),
        (&good[..5000], "expected whole pages of 4096 bytes, found 5000 bytes"),
        (&good[..8192], "expected 3 pages, found 2: the file is truncated"),
        (&large_pages, "found 8192 with 0: copy it"),
    ] {
        let error = place.refused(&[place.file("good", &good), place.file("bad", bytes)]);
        assert!(error.contains(text) && error.contains("/bad: "), "{error}");
    }
    let file = place.file("twice", &good);
    assert!(place.refused(&[file.clone(), file.clone()]).contains("found 'twice' twice"));
    assert!(
        place
            .refused(&[DatabaseFile { name: Vec::new(), ..file.clone() }])
            .contains("the name of a database")
    );
    let gone = DatabaseFile { path: place.files.path().join("gone"), ..file.clone() };
    assert!(place.refused(&[gone]).contains("gone: No such file"));
    place.file("twice-wal", b"x");
    let link = DatabaseFile { path: place.files.path().join("link"), ..file.clone() };
    std::os::unix::fs::symlink(&file.path, &link.path).unwrap();
    assert!(place.refused(&[link]).contains("link: expected a closed database"));
    assert!(place.refused(&[file]).contains("twice: expected a closed database, found a file with -wal"));
}

/// Restores with a power failure at each operation; syncs of the class `ignored` have no effect. What was reported as
/// done, or has its metadata, has to be there afterwards.
fn sweep(ignored: Option<&str>) -> Result<(), String> {
    let place = Place::new();
    let options = place.options();
    let file = place.file("a", &sqlite_file(3));
    for number in 0.. {
        let mut done = false;
        for seed in 0..16 {
            let mut disk = SimulatedDisk::new(seed);
            disk.ignore_syncs(ignored);
            disk.fail_at(number, Fault::PowerOff);
            done = begin(&mut disk, &options, &[SourceFile::open(&file)?]).is_ok();
            disk.crash(if seed == 0 { Survival::Nothing } else { Survival::Torn });
            if !done && disk.content("metadata1").is_none() {
                continue;
            }
            if disk.content("metadata1").is_none_or(|bytes| bytes.len() != 32) {
                return Err("the metadata are lost".to_owned());
            }
            let load = loader::LoadOptions { auto_recovery: false, id: NodeId(7), wall_ns: 1 };
            let loaded = loader::load(&mut disk, &load).map_err(|error| error.to_string())?;
            let databases = loaded.snapshot.map_or(0, |snapshot| snapshot.databases.len());
            if (databases, loaded.configuration.servers.len()) != (1, 1) {
                return Err("the cluster is lost".to_owned());
            }
        }
        if done {
            return Ok(());
        }
    }
    Ok(())
}

#[test]
fn what_was_restored_survives_a_power_failure_and_every_sync_is_needed() {
    sweep(None).unwrap();
    let place = Place::new();
    let mut disk = SimulatedDisk::new(1);
    let file = place.file("a", &sqlite_file(3));
    begin(&mut disk, &place.options(), &[SourceFile::open(&file).unwrap()]).unwrap();
    let classes = disk.sync_classes();
    let needless: Vec<_> = classes.iter().filter(|class| sweep(Some(class)).is_ok()).collect();
    assert!(needless.is_empty() && classes.len() >= 4, "{needless:?} of {classes:?}");
}

#[test]
fn an_interrupted_restore_has_left_the_whole_node_or_can_be_repeated() {
    let place = Place::new();
    let options = place.options();
    let file = place.file("a", &sqlite_file(3));
    let run = |disk: &mut SimulatedDisk| {
        assert!(loader::make_new(disk).unwrap());
        let sources = [SourceFile::open(&file).unwrap()];
        crate::admin::identity::restoring(disk, |disk| begin(disk, &options, &sources))
    };
    let mut whole = SimulatedDisk::new(1);
    run(&mut whole).unwrap();
    let kills = [Survival::Nothing, Survival::Everything, Survival::Torn, Survival::Torn].map(Some);
    let faults = kills.map(|it| (Fault::PowerOff, it)).into_iter();
    for (seed, (fault, survival)) in (0..).zip(faults.chain([(Fault::Broken, None), (Fault::NoSpace, None)]))
    {
        for number in 0..whole.operations() {
            let mut disk = SimulatedDisk::new(number * 8 + seed);
            disk.fail_at(number, fault);
            let failed = run(&mut disk).is_err();
            survival.into_iter().for_each(|survival| disk.crash(survival));
            let is_new = loader::make_new(&mut disk).unwrap();
            assert!(is_new == failed || survival.is_some(), "{fault:?} at {number}: the result is not true");
            if is_new {
                run(&mut disk).unwrap();
            }
            let load = loader::LoadOptions { auto_recovery: false, id: NodeId(7), wall_ns: 1 };
            let databases = loader::load(&mut disk, &load).unwrap().snapshot.map(|it| it.databases.len());
            let has_identity = crate::storage::identity::read(&mut disk).unwrap().is_some();
            assert_eq!((databases, has_identity), (Some(1), true), "{fault:?} at {number}");
        }
    }
}

#[test]
fn a_disk_without_room_gets_no_part_of_a_cluster() {
    let place = Place::new();
    let options = NodeOptions { compression: false, ..place.options() };
    let file = place.file("a", &sqlite_file(3));
    for kilobytes in 0.. {
        let mut disk = SimulatedDisk::new(1);
        disk.set_capacity(Some(kilobytes * 1000));
        if begin(&mut disk, &options, &[SourceFile::open(&file).unwrap()]).is_ok() {
            assert!(kilobytes > 12);
            return;
        }
        assert_eq!(disk.list().unwrap(), [], "with {kilobytes} kB");
    }
}
