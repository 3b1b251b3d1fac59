//! Commits that wrong clocks have dated.

use std::sync::Arc;

use crate::replica::DatabaseFiles;
use fastrand::Rng;

use super::model::{Memory, Model, Writer, assert_restores, open};
use crate::{Place, Target};

const HOUR_US: u64 = 3_600_000_000;

/// An archive that begins at hour 100, with commits at these hours. `true` adds a base after one.
fn archive(commits: &[(u64, bool)]) -> (Arc<Memory>, Model, Writer) {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 100 * HOUR_US);
    let mut writer = Writer::start(&store, &model, false, None);
    for &(hour, has_base) in commits {
        model.commit_at(hour * HOUR_US);
        if has_base {
            writer.catch_up(&model);
            writer.add_base(&model);
        }
    }
    writer.catch_up(&model);
    (store, model, writer)
}

/// The number of the commit that half past this hour gives, and whether that is said to be uncertain.
fn commit_at(store: &Arc<Memory>, hour: u64) -> anyhow::Result<(u64, bool)> {
    let directory = tempfile::tempdir()?;
    let files = DatabaseFiles::open(directory.path())?;
    let mut replay = open(store).replay(Target::Time(hour * HOUR_US + HOUR_US / 2), Some(b"none"))?;
    while replay.next_event(&files)?.is_some() {}
    Ok((
        replay.moment().unwrap().position.index / 2 - 1,
        replay.doubts().iter().any(|it| it.contains("clock")),
    ))
}

#[test]
fn a_clock_that_is_set_back_adds_no_later_commit_to_an_earlier_moment() {
    for (wrong, has_base, end) in [(50, true, 112), (50, true, 51), (108, true, 112), (108, false, 112)] {
        let (store, model, _) = archive(&[(109, false), (110, false), (wrong, has_base), (end, false)]);
        assert_eq!(commit_at(&store, 109).unwrap(), (1, true), "{wrong}, {end}");
        assert_restores(&store, Target::Newest, model.last());
    }
}

#[test]
fn a_base_that_release_4_has_dated_too_early_is_not_taken() {
    let (store, ..) = archive(&[(109, false), (110, false), (50, true), (112, false)]);
    store.objects.lock().unwrap().retain(|name, _| !name.contains("clock"));
    assert_eq!(commit_at(&store, 109).unwrap(), (1, true));
}

#[test]
fn under_any_clocks_a_result_without_a_warning_has_exactly_the_commits_up_to_its_time() {
    let mut certain = 0;
    for seed in 0..12 {
        let mut random = Rng::with_seed(seed);
        let commit =
            |hour| (if random.u8(..6) == 0 { random.u64(90..120) } else { hour }, random.u8(..4) == 0);
        let commits: Vec<_> = (101..110).map(commit).collect();
        let (store, model, _) = archive(&commits);
        assert_restores(&store, Target::Newest, model.last());
        for hour in 100..110 {
            if let Ok((found, false)) = commit_at(&store, hour) {
                let is_exact =
                    commits.iter().zip(1..).all(|(it, number)| (it.0 <= hour) == (number <= found));
                assert!(is_exact, "seed {seed}, hour {hour}: commit {found} of {commits:?}");
                certain += 1;
            }
        }
    }
    assert!(certain > 20, "{certain}");
}

#[test]
fn a_base_under_a_clock_that_is_behind_makes_nothing_expire() {
    for (before, wrong) in [(195, 150), (101, 50)] {
        let (store, mut model, mut writer) = archive(&[(before, false), (wrong, true), (200, false)]);
        for _ in 0..2 {
            writer.expire(200 * HOUR_US, 10 * HOUR_US);
            model.commit();
            writer.catch_up(&model);
        }
        assert_restores(&store, Target::At(Place::Index(4)), &model.commits[1]);
    }
}
