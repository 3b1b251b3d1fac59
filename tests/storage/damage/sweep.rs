//! Every bit of every header, and every sector and block as zeros or noise, in every file of small directories.
//! A start has all that was acknowledged, or refuses, or is a member that knows what it lacks. The exception is
//! damage that reaches into the last write of a node that was killed. `--nocapture` prints the counts.

use std::collections::BTreeMap;
use std::ops::Range;

use dqlite::base::{Index, PageNo};
use dqlite::disk::SimulatedDisk;
use dqlite::format::names::FileName;
use dqlite::format::segment::decode;
use dqlite::pages::View;
use dqlite::runtime::load::LoadedNode;
use dqlite::runtime::settings::MemorySetting::Unset;

use super::directory::Content::{Barrier, Rows};
use super::directory::{Directory, Files, ID, PAGES, TABLES, disk_of, files, image, noise, start, writer};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Whole,
    Refused,
    /// A page has an error when it is read.
    ReadRefused,
    /// A member starts, and gets the rest from the others.
    Lacking,
    /// The damage reaches into the last write, and looks like a power failure.
    LastWrite,
}

/// New bytes for a place in a file.
struct Damage {
    at: usize,
    bytes: Vec<u8>,
}

impl Damage {
    fn place(&self) -> Range<usize> {
        self.at..self.at + self.bytes.len()
    }
}

/// The places of the headers in a file.
fn headers(name: &str, bytes: &[u8]) -> Vec<Range<usize>> {
    let first = |len: usize| 0..len.min(bytes.len());
    let last = |len: usize| bytes.len() - len..bytes.len();
    match FileName::parse(name) {
        FileName::Open(_) | FileName::Closed(..) => {
            let batches = decode(bytes).batches.into_iter();
            let heads = batches
                .map(|it| [it.offset, it.offset + 16 + 16 * it.count].map(|at| at.try_into().unwrap()));
            heads.map(|[begin, end]| begin..end).chain([first(8)]).collect()
        }
        // Frame or table, and first database; then the addresses of the pages and the checksum.
        FileName::SnapshotData(_) => vec![first(64), last(28)],
        FileName::Metadata(_) | FileName::SnapshotMeta(_) => vec![first(bytes.len())],
        _ => vec![first(48)],
    }
}

fn damages(name: &str, bytes: &[u8]) -> Vec<Damage> {
    // A short run flips fewer bits of each byte.
    let bits = usize::try_from(dqlite_seeds::scaled(8).min(8)).unwrap();
    let flips =
        |at: usize| (at..at + bits).map(move |bit| Damage { at, bytes: vec![bytes[at] ^ 1 << (bit % 8)] });
    let mut all: Vec<Damage> = headers(name, bytes).into_iter().flatten().flat_map(flips).collect();
    for size in [512, 4096] {
        for (at, old) in (0..).step_by(size).zip(bytes.chunks(size)) {
            let new = [vec![0; old.len()], noise(at as u64, old.len())];
            all.extend(new.into_iter().filter(|new| new != old).map(|bytes| Damage { at, bytes }));
        }
    }
    all
}

struct Sweep<'a> {
    directory: &'a Directory,
    sound: Files,
    last_write: Option<(String, Range<usize>)>,
}

impl Sweep<'_> {
    fn judge(&self, name: &str, damage: &Damage) -> Result<Outcome, String> {
        let mut damaged = self.sound.clone();
        damaged.get_mut(name).unwrap()[damage.place()].copy_from_slice(&damage.bytes);
        let disk = disk_of(&damaged);
        let loaded = match start(&disk, self.directory.memory) {
            Ok(loaded) => loaded,
            Err(_) if files(&disk) != damaged => return Err("a refusal has changed files".to_owned()),
            Err(text) => return self.judge_refusal(&text),
        };
        let Some(last) = self.check_content(&loaded)? else { return Ok(Outcome::ReadRefused) };
        let consensus = &loaded.restored.consensus;
        // Term and vote have no checksum.
        let is_vote = name.starts_with("metadata") && damage.place().end > 16;
        if !is_vote && (consensus.term, consensus.voted_for) != (self.directory.term, ID) {
            return Err(format!("term {} and vote {}", consensus.term, consensus.voted_for));
        }
        if matches!(FileName::parse(name), FileName::Open(_) | FileName::Closed(..)) {
            check_kept(&disk, &damaged[name], last < self.directory.last())?;
        }
        let reaches_last_write = self.last_write.as_ref().is_some_and(|(file, place)| {
            file == name && place.start < damage.place().end && damage.at < place.end
        });
        if reaches_last_write && consensus.lacks.is_none() && last < self.directory.last() {
            let sound = decode(&self.sound[name]).batches;
            let hit = sound.iter().filter(|batch| batch.offset + batch.len > damage.at as u64);
            let is_rest_there = last.0 + hit.map(|batch| batch.count).sum::<u64>() >= self.directory.last().0;
            return is_rest_there.then_some(Outcome::LastWrite).ok_or_else(|| format!("a log up to {last}"));
        }
        let least = if reaches_last_write { self.directory.last_write.prev() } else { self.directory.last() };
        match consensus.lacks {
            None if last == self.directory.last() => Ok(Outcome::Whole),
            Some(lacks) if self.directory.voters > 1 && lacks >= (self.directory.log[&least].term, least) => {
                if consensus.configuration.voters().count() == 1 {
                    return Err("it takes itself for the only voter".to_owned());
                }
                // The flipped bits of one head all leave the same.
                if damage.bytes.len() > 1 {
                    self.check_repair(&disk, loaded, last)?;
                }
                Ok(Outcome::Lacking)
            }
            lacks => Err(format!("a log up to {last}, lacking {lacks:?}")),
        }
    }

    fn judge_refusal(&self, text: &str) -> Result<Outcome, String> {
        let is_member = self.directory.voters > 1;
        if is_member && text.contains(" are lost; ") && !text.contains("if there are other voters, replace") {
            return Err(format!("a member is not repaired: {text}"));
        }
        Ok(Outcome::Refused)
    }

    /// Compares pages and entries with those that were written. Returns the last index, unless a page is refused.
    fn check_content(&self, loaded: &LoadedNode) -> Result<Option<Index>, String> {
        let (snapshot, _) = loaded.restored.snapshot;
        if snapshot > Index(0) {
            let [database] = &loaded.restored.databases[..] else { return Err("other databases".to_owned()) };
            let version = database.pin(View::Committed);
            for no in 1..=PAGES {
                let Ok(page) = version.scan(PageNo(no)) else { return Ok(None) };
                if database.name() != b"test" || page.map(|page| page.shared()) != Some(image(no, snapshot)) {
                    return Err(format!("page {no} is another one"));
                }
            }
        }
        let mut last = snapshot;
        for entry in loaded.restored.consensus.entries.iter().filter(|entry| entry.index > snapshot) {
            last = last.next();
            let is_same = self.directory.log.get(&last).is_some_and(|it| {
                (it.index, it.term, it.kind) == (entry.index, entry.term, entry.kind)
                    && it.payload.contiguous() == entry.payload.contiguous()
            });
            if !is_same {
                return Err(format!("entry {last} is another one"));
            }
        }
        Ok(Some(last))
    }

    /// The member starts once more before a leader sends it the rest, and once afterwards.
    fn check_repair(&self, disk: &SimulatedDisk, first: LoadedNode, last: Index) -> Result<(), String> {
        let LoadedNode { restored, page_file, .. } = first;
        drop(page_file);
        let again = start(disk, self.directory.memory)?;
        let before = &restored.consensus;
        let now = &again.restored.consensus;
        if (before.lacks, &before.configuration) != (now.lacks, &now.configuration) {
            return Err("the second start has forgotten the loss".to_owned());
        }
        let rest = self.directory.log.range(last.next()..).map(|(_, entry)| entry.clone());
        writer(disk, again.writer).append(&[rest.collect()]).map_err(|error| error.to_string())?;
        let repaired = start(disk, self.directory.memory)?;
        match (self.check_content(&repaired)?, repaired.restored.consensus.lacks) {
            (Some(last), None) if last == self.directory.last() => Ok(()),
            found => Err(format!("after the repair: {found:?}")),
        }
    }
}

/// All bytes of a damaged segment are still in some file, unless those behind its good batches are zeros.
fn check_kept(disk: &SimulatedDisk, damaged: &[u8], is_shorter: bool) -> Result<(), String> {
    let kept = files(disk)
        .iter()
        .any(|(name, bytes)| bytes == damaged && (!is_shorter || name.starts_with("corrupt-")));
    (kept || decode(damaged).tail_zero).then_some(()).ok_or_else(|| "bytes were discarded".to_owned())
}

/// Sweeps the directory that `life` leaves of a node that is alone, and of one that has founded a cluster.
fn sweep(title: &str, life: fn(u64) -> Directory, expected: &[Outcome]) {
    let mut counts = BTreeMap::new();
    let mut wrong = Vec::new();
    for voters in [1, 3] {
        let directory = life(voters);
        let sound = files(&directory.disk);
        let last_write = directory.place_of_last_write();
        let sweep = Sweep { directory: &directory, sound, last_write };
        for (name, bytes) in &sweep.sound {
            assert_eq!(sweep.judge(name, &Damage { at: 0, bytes: Vec::new() }), Ok(Outcome::Whole));
            for damage in damages(name, bytes) {
                match sweep.judge(name, &damage) {
                    Ok(outcome) => *counts.entry(outcome).or_insert(0) += 1,
                    Err(text) => wrong.push(format!("{voters} voters, {name}, {:?}: {text}", damage.place())),
                }
            }
        }
    }
    println!("{title}: {counts:?}, wrong: {}", wrong.len());
    wrong.dedup();
    assert!(wrong.is_empty(), "{:#?}", &wrong[..wrong.len().min(20)]);
    assert_eq!(counts.into_keys().collect::<Vec<_>>(), expected);
}

const STOPPED: &[Outcome] = &[Outcome::Whole, Outcome::Refused, Outcome::Lacking];
const KILLED: &[Outcome] = &[Outcome::Whole, Outcome::Refused, Outcome::Lacking, Outcome::LastWrite];

#[test]
fn an_open_segment_with_writes_of_every_kind() {
    let life = |voters| {
        let mut node = Directory::new(Unset);
        node.write(&[Rows(512)]);
        node.grow(voters);
        node.elect();
        node.try_write(&[&[Rows(512), Barrier], &[Rows(512)]]).unwrap();
        node.write(&[Rows(4096), Barrier]);
        node
    };
    sweep("open segment", life, KILLED);
}

#[test]
fn an_open_segment_that_ends_with_a_large_batch() {
    let life = |voters| {
        let mut node = Directory::new(Unset);
        node.grow(voters);
        node.elect();
        node.writer.close().unwrap();
        node.write(&[Rows(512)]);
        node.try_write(&[&vec![Barrier; 17]]).unwrap();
        node
    };
    sweep("large batch", life, KILLED);
}

#[test]
fn two_open_segments_behind_a_leaders_snapshot() {
    let life = |voters| {
        let mut node = Directory::new(Unset);
        node.grow(voters);
        node.elect();
        node.snapshot(5, true);
        node.write(&[Rows(8192), Rows(4096)]);
        assert_eq!(files(&node.disk).keys().filter(|name| name.starts_with("open-")).count(), 2);
        node
    };
    sweep("two open segments", life, KILLED);
}

#[test]
fn closed_segments() {
    let life = |voters| {
        let mut node = Directory::new(Unset);
        node.write(&[Rows(512), Rows(512)]);
        node.writer.close().unwrap();
        node.grow(voters);
        node.write(&[Rows(4096)]);
        node.writer.close().unwrap();
        node.elect();
        node.write(&[Rows(512)]);
        node.writer.close().unwrap();
        node
    };
    sweep("closed segments", life, STOPPED);
}

#[test]
fn a_snapshot_within_an_open_segment() {
    let life = |voters| {
        let mut node = Directory::new(Unset);
        node.grow(voters);
        node.elect();
        node.write(&[Rows(512), Rows(512)]);
        node.snapshot(0, true);
        node.write(&[Rows(512)]);
        node
    };
    sweep("snapshot within a segment", life, KILLED);
}

fn with_snapshots(mut node: Directory, voters: u64, compress: bool) -> Directory {
    node.grow(voters);
    node.elect();
    node.write(&[Rows(512)]);
    node.writer.close().unwrap();
    node.snapshot(0, compress);
    node.write(&[Rows(512), Rows(512)]);
    node.snapshot(0, compress);
    node.write(&[Rows(512)]);
    node
}

#[test]
fn snapshots() {
    sweep("snapshots", |voters| with_snapshots(Directory::new(Unset), voters, true), KILLED);
}

#[test]
fn uncompressed_snapshots() {
    sweep("uncompressed snapshots", |voters| with_snapshots(Directory::new(Unset), voters, false), KILLED);
}

#[test]
fn page_tables_and_their_page_file() {
    let expected =
        [Outcome::Whole, Outcome::Refused, Outcome::ReadRefused, Outcome::Lacking, Outcome::LastWrite];
    sweep("page tables", |voters| with_snapshots(Directory::new(TABLES), voters, true), &expected);
}
