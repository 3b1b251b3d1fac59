//! Short fuzzing: every target over its kept corpus, and over mutations of it that a seed decides.
//!
//! `DQLITE_TEST_FUZZ_ROUNDS` sets how many mutations each file gets, `DQLITE_TEST_FUZZ_SEED` which;
//! `DQLITE_TEST_REWRITE=1` writes the seeds anew. Findings of longer runs are kept in `fuzz/corpus` under the
//! name of the defect.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "reads the kept corpus")]

#[path = "../../fuzz/targets.rs"]
mod targets;
#[path = "../../fuzz/text_targets.rs"]
mod text_targets;

mod mutate;
mod seeds;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use dqlite::base::Prng;
use dqlite_seeds::{first_seed, scaled, variable};
use targets::{TARGETS, Target};

/// Mutations of each file in a full run.
const ROUNDS: u64 = 400;

/// The memory by which the process may grow over all of this, in MiB: no input of a few KiB may need more.
const GROWTH_MIB_MAX: u64 = 400;

fn corpus(target: &str) -> PathBuf {
    PathBuf::from("fuzz/corpus").join(target)
}

/// The files of a corpus in the order of their names.
fn files(target: &str) -> Vec<(String, Vec<u8>)> {
    let folder = corpus(target);
    let mut files: Vec<(String, Vec<u8>)> = fs::read_dir(&folder)
        .unwrap_or_else(|error| panic!("{}: {error}; DQLITE_TEST_REWRITE=1 writes it", folder.display()))
        .map(|entry| entry.unwrap())
        .map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap()))
        .collect();
    files.sort();
    files
}

/// The largest memory of the process so far, in MiB.
fn peak_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

/// Runs a target; an input that makes it panic is written to a file.
fn run(name: &str, target: Target, data: &[u8], what: &str) {
    if catch_unwind(AssertUnwindSafe(|| target(data))).is_err() {
        let path = std::env::temp_dir().join(format!("fuzz-{name}-{}", std::process::id()));
        fs::write(&path, data).unwrap();
        panic!("{name}: {what} panics; the bytes are in {}", path.display());
    }
}

#[test]
fn no_bytes_make_a_decoder_panic_or_take_memory() {
    if std::env::var_os("DQLITE_TEST_REWRITE").is_some() {
        seeds::write(&corpus(""));
    }
    let rounds = variable("FUZZ_ROUNDS").unwrap_or(scaled(ROUNDS));
    let first_seed = variable("FUZZ_SEED").unwrap_or(first_seed());
    let before = peak_mib();
    for (name, target) in TARGETS.into_iter().chain(text_targets::TARGETS) {
        let files = files(name);
        assert!(!files.is_empty(), "no corpus for {name}");
        run(name, target, &[], "nothing");
        for (file, bytes) in &files {
            run(name, target, bytes, file);
            // Large files cost more per round; the small ones get the rest.
            let rounds = if bytes.len() > 10_000 { rounds / 8 } else { rounds };
            for seed in first_seed..first_seed + rounds {
                let mut prng = Prng::new(seed);
                let other = &files[usize::try_from(prng.below(files.len() as u64)).unwrap()].1;
                let mutated = mutate::mutate(&mut prng, bytes, other);
                run(name, target, &mutated, &format!("{file} with DQLITE_TEST_FUZZ_SEED={seed}"));
            }
        }
    }
    let grown = peak_mib().saturating_sub(before);
    assert!(grown < GROWTH_MIB_MAX, "{grown} MiB for decoding a few KiB at a time");
}
