//! What can be restored after writers have raced, died and deleted.

use std::sync::Arc;

use dqlite_seeds::Seeds;
use fastrand::Rng;

use super::model::{Memory, Model, Writer, assert_restores, open, restore, verify};
use crate::decisions::resume::ArchiverFault;
use crate::format::header::{Base, RecordHeader};
use crate::log::{Log, mark};
use crate::write::{Auditor, Depth, Retention, is_base_due};
use crate::{Moment, Place, Store, Target};

/// The time to keep, in the model's microseconds.
const KEEP_US: u64 = 25_000;

/// An archive of so many commits, with a record for each.
pub fn archive(store: &Arc<Memory>, model: &mut Model, commits: usize) -> Writer {
    let mut writer = Writer::start(store, model, false, None);
    for _ in 0..commits {
        model.commit();
        writer.catch_up(model);
    }
    writer
}

fn race(seed: u64) {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(seed, 7, 1000);
    let mut random = Rng::with_seed(!seed);
    let mut writers = [Some(archive(&store, &mut model, 1)), None];
    let mut has_gap = false;
    *store.faults.lock().unwrap() = Some(random.fork());
    for _ in 0..200 {
        let slot = &mut writers[usize::from(random.u8(..8) == 0)];
        match (random.u8(..40), slot.as_mut()) {
            (0..12, _) => model.commit(),
            (12, _) => *slot = None,
            (choice, None) => {
                let is_late = choice == 13 && seed % 2 == 1;
                has_gap |= is_late;
                *slot = Some(Writer::start(&store, &model, is_late, None));
            }
            (13..22, Some(writer)) => writer.receive(&model, random.usize(1..4)),
            (22..25, Some(writer)) => writer.add_base(&model),
            (25..28, Some(writer)) => writer.expire(model.last().moment.time_us, KEEP_US),
            (_, Some(writer)) => {
                if !writer.store(random.usize(1..4)) {
                    *slot = None;
                }
            }
        }
    }
    model.commit();
    let mut last = Writer::start(&store, &model, false, None);
    last.catch_up(&model);
    last.expire(model.last().moment.time_us, KEEP_US);

    assert_eq!(verify(&store), [""; 0]);
    assert_restores(&store, Target::Newest, model.last());
    let archive = open(&store);
    let spans = archive.timelines()[0].spans();
    assert!(has_gap || spans.len() == 1);
    assert!(spans[0].start().time_us <= model.last().moment.time_us - KEEP_US);
    for (number, commit) in model.commits.iter().enumerate() {
        let Moment { position, time_us } = commit.moment;
        let holders =
            spans.iter().filter(|it| (it.start().time_us..=it.end().time_us).contains(&time_us)).count();
        let has_next = spans.iter().any(|it| (it.start().time_us..it.end().time_us).contains(&time_us));
        match (holders, has_next, number % 3) {
            (0, ..) => assert!(restore(&store, Target::Time(time_us)).unwrap_err().contains("does not have")),
            (1, _, 0) => assert_restores(&store, Target::At(Place::Position(position)), commit),
            (1, true, 1) => assert_restores(&store, Target::Before(Place::Index(position.index + 2)), commit),
            _ => assert_restores(&store, Target::Time(time_us + if has_next { 999 } else { 0 }), commit),
        }
    }
    assert_no_garbage(&store);
}

/// Each object is a record that has not expired, or one of its parts.
fn assert_no_garbage(store: &Arc<Memory>) {
    let log = Log { store: store.clone(), timeline: 7 };
    let newest = log.header(log.newest_below(u64::MAX).unwrap().unwrap()).unwrap();
    let mut needed = Vec::new();
    for header in (newest.keep_from..=newest.number).map(|number| log.header(number).unwrap()) {
        needed.push(log.record_name(header.number));
        needed.extend((0..header.parts).map(|index| log.part_name(header.upload_id(), index)));
    }
    needed.sort();
    assert_eq!(store.objects.lock().unwrap().keys().cloned().collect::<Vec<_>>(), needed);
}

#[test]
fn every_commit_in_the_window_is_restored_after_races_kills_and_failures() {
    Seeds::named("ARCHIVE", 6).run(race);
}

#[test]
fn a_moment_outside_the_archive_is_refused_with_the_nearest_ones() {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 1000);
    archive(&store, &mut model, 2);
    (0..3).for_each(|_| model.commit());
    Writer::start(&store, &model, true, None).catch_up(&model);
    let moment = |number: usize| model.commits[number].moment;
    for (target, expected) in [
        (Target::Time(999), format!("the oldest moment that can be restored is {}", moment(0))),
        (Target::Before(Place::Index(2)), format!("the oldest moment that can be restored is {}", moment(0))),
        (Target::Time(3001), format!("in a gap from {} to {}", moment(2), moment(5))),
        (Target::At(Place::Index(8)), format!("in a gap from {} to {}", moment(2), moment(5))),
        (Target::Time(6001), format!("the newest moment that can be restored is {}", moment(5))),
        (Target::At("0000000000000007-1-4-0000000a".parse().unwrap()), "from another history".to_owned()),
        (Target::At("0000000000000008-1-4-00000009".parse().unwrap()), "nothing of that cluster".to_owned()),
    ] {
        let error = restore(&store, target).unwrap_err();
        assert!(error.contains(&expected), "{error}");
    }
    let directory = tempfile::tempdir().unwrap();
    let mut files = crate::replica::DatabaseFiles::open(&directory.path().join("files")).unwrap();
    let mut replay = open(&store).replay(Target::Time(1000), None).unwrap().until(Target::Newest);
    let error = loop {
        match replay.next_event(&files) {
            Ok(event) => files.apply(&event.unwrap()).unwrap(),
            Err(error) => break error.to_string(),
        }
    };
    assert_eq!(error, format!("the archive has a gap from {} to {}", moment(2), moment(5)));
}

#[test]
fn a_later_cluster_gets_its_own_timeline_and_a_simultaneous_one_must_be_chosen() {
    let store = Arc::new(Memory::default());
    let mut old = Model::new(1, 8, 1000);
    let mut new = Model::new(2, 7, 10_000);
    let mut writer = archive(&store, &mut old, 5);
    archive(&store, &mut new, 2);
    assert_restores(&store, Target::Newest, new.last());
    assert_restores(&store, Target::Time(3000), &old.commits[2]);
    assert_restores(&store, Target::At(Place::Position(old.commits[1].moment.position)), &old.commits[1]);
    assert!(restore(&store, Target::At(Place::Index(4))).unwrap_err().contains("choose with --timeline"));
    assert_eq!(
        [3000, 10_500].map(|us| open(&store).alternatives(Target::Time(us), if us < 10_000 { 8 } else { 7 })),
        [vec![], vec![8]]
    );
    assert_eq!([8, 7].map(|id| open(&store).successor(id).map(|it| it.id())), [Some(7), None]);
    (0..5).for_each(|_| old.commit());
    writer.catch_up(&old);
    for target in [Target::Newest, Target::Time(10_500)] {
        assert!(restore(&store, target).unwrap_err().contains("choose with --timeline"));
    }
}

#[test]
fn a_writer_whose_last_record_is_gone_does_not_append_to_nothing() {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 1000);
    let mut writer = archive(&store, &mut model, 2);
    store.objects.lock().unwrap().clear();
    model.commit();
    writer.receive(&model, 1);
    assert!(!writer.store(1) && store.objects.lock().unwrap().is_empty());
}

#[test]
fn records_whose_base_is_gone_are_reported_and_followed_by_a_copy() {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 1000);
    let writer = archive(&store, &mut model, 2);
    store.objects.lock().unwrap().pop_first();
    assert_eq!(open(&store).timelines()[0].holes().unwrap().len(), 1);
    let audit = Auditor::new(writer.log).check(&writer.appender.last().unwrap(), Depth::Newest);
    assert!(audit.unwrap().hole.is_some());
    model.commit();
    Writer::start(&store, &model, false, None).catch_up(&model);
    assert_restores(&store, Target::Newest, model.last());
}

#[test]
fn a_commit_under_a_clock_that_is_ahead_hides_no_later_ones() {
    const MONTH_US: u64 = 30 * 86_400_000_000;
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 1000);
    let mut writer = archive(&store, &mut model, 2);
    let mut commit = |writer: &mut Writer, time_us, has_base| {
        model.commit_at(time_us);
        writer.catch_up(&model);
        let is_due = is_base_due(&writer.appender.last().unwrap(), u64::MAX);
        if has_base {
            assert!(is_due, "{time_us}");
            writer.add_base(&model);
            writer.catch_up(&model);
        }
    };
    for (time_us, has_base) in [(MONTH_US, true), (5000, false), (6000, true), (7000, false), (8000, false)] {
        commit(&mut writer, time_us, has_base);
    }
    assert!(restore(&store, Target::Time(4500)).unwrap_err().contains("a wrong clock"));
    assert_restores(&store, Target::Time(5500), &model.commits[4]);
    assert_restores(&store, Target::Time(7500), &model.commits[6]);
    let last = writer.appender.last().unwrap();
    let mut retention = Retention::load(Log { store, timeline: 7 }).unwrap();
    assert_eq!(retention.keep_from(&last, 8000, 500).unwrap(), last.base.replay_from);
}

#[test]
fn a_store_that_overwrites_is_refused() {
    struct Careless;
    impl Store for Careless {
        fn create(&self, _: &str, _: &[u8]) -> anyhow::Result<bool> {
            Ok(true)
        }
        fn read(&self, _: &str, _: usize) -> anyhow::Result<Option<Vec<u8>>> {
            Ok(None)
        }
        fn list(&self, _: &str) -> anyhow::Result<Vec<String>> {
            Ok(Vec::new())
        }
        fn delete(&self, _: &[String]) -> anyhow::Result<()> {
            Ok(())
        }
        fn describe(&self, _: &str) -> String {
            String::new()
        }
    }
    assert!(matches!(mark(&Careless), Err(ArchiverFault::NoFence(_))));
    mark(&Memory::default()).unwrap();
}

#[test]
fn a_base_is_due_by_size_and_by_age() {
    const DAY: u64 = 86_400_000_000;
    let last = RecordHeader {
        number: 1,
        base: Base { bytes: 1 << 30, ..Base::default() },
        ..RecordHeader::default()
    };
    let aged = |time_us| RecordHeader { to: Moment { time_us, ..last.to }, ..last };
    for (last, keep_us, is_due) in [
        (last, 7 * DAY, false),
        (RecordHeader { entry_bytes: 1 << 29, ..last }, 7 * DAY, false),
        (RecordHeader { entry_bytes: 1 << 30, ..last }, 7 * DAY, true),
        (RecordHeader { number: 1 << 18, ..last }, 7 * DAY, true),
        (aged(DAY - 1), 7 * DAY, false),
        (aged(DAY), 7 * DAY, true),
        (aged(DAY / 2), DAY / 2, true),
        (RecordHeader { number: 0, ..aged(DAY) }, DAY, false),
    ] {
        assert_eq!(is_base_due(&last, keep_us), is_due, "{last:?}");
    }
}
