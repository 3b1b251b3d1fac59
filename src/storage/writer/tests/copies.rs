//! Copies of a directory that was in use, and copies over a newer one: a start finds the log as it was at
//! some moment.

use std::collections::BTreeMap;

use super::script::load;
use super::*;
use crate::base::Prng;

type Files = BTreeMap<String, Vec<u8>>;

/// The directory after each of many appends, with segments being closed in between, and processes that were
/// killed.
fn history(seed: u64) -> Vec<Files> {
    let disk = SimulatedDisk::new(seed);
    let mut prng = Prng::new(seed);
    let mut writer = fresh(&disk);
    let mut moments = Vec::new();
    writer.set_metadata(Term(1), NodeId(1)).unwrap();
    for _ in 0..60 {
        let count = 1 + prng.below(3);
        writer.append(&[entries(writer.next_index().0, count, 1, 400)]).unwrap();
        if prng.below(3) == 0 {
            prepare(&mut writer, &disk).unwrap();
        }
        if prng.below(25) == 0 {
            drop(writer);
            let loaded = crate::storage::loader::load(
                &mut disk.clone(),
                &crate::storage::loader::LoadOptions { auto_recovery: true, id: NodeId(1), wall_ns: 7 },
            );
            writer = DirectoryWriter::new(disk.clone(), WriterState::from(&loaded.unwrap()), small(false));
        }
        let files = names(&disk).into_iter().map(|name| (name.clone(), disk.content(&name).unwrap()));
        moments.push(files.collect());
    }
    moments
}

/// Starts on these files; returns whether it did. The loaded log must be complete from its beginning.
fn check(files: &Files, place: &str) -> bool {
    let disk = SimulatedDisk::new(1);
    files.iter().for_each(|(name, bytes)| disk.put(name, bytes));
    let Ok(loaded) = load(&mut disk.clone(), true) else { return false };
    for (at, found) in (1..).zip(&loaded.entries) {
        assert!(*found == entry(at, 1, 400), "{place}: entry {at} is another one, of {}", loaded.last_index);
    }
    true
}

#[test]
fn a_copy_of_a_directory_in_use_starts_as_it_was_at_some_moment_or_not_at_all() {
    let mut started = 0;
    let mut refused = 0;
    for seed in 0..12 {
        let moments = history(seed);
        let mut prng = Prng::new(seed);
        for round in 0..40 {
            let begin = usize::try_from(prng.below(40)).unwrap();
            // The names are listed first; then one file is read after another, and some are gone by then.
            let mut at = begin;
            let mut copy = Files::new();
            for name in moments[begin].keys() {
                at += usize::try_from(prng.below(3)).unwrap();
                copy.extend(moments[at.min(59)].get(name).map(|bytes| (name.clone(), bytes.clone())));
            }
            let place = format!("seed {seed}, round {round}");
            if check(&copy, &place) {
                started += 1
            } else {
                refused += 1
            }
            // And a whole one over a directory that has gone on.
            let mut over = moments[(begin + 15).min(59)].clone();
            over.extend(moments[begin].clone());
            if check(&over, &format!("{place}, put back")) { started += 1 } else { refused += 1 }
        }
    }
    assert!(started > 200 && refused > 100, "{started} started, {refused} refused");
}
