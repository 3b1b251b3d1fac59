//! Lost objects are found, and a new base heals the archive.

use std::sync::Arc;

use super::model::{Memory, Model, Writer, assert_restores, restore};
use super::writers::archive;
use crate::decisions::resume::ArchiverFault;
use crate::write::{Auditor, Depth};
use crate::{Place, Target};

/// Three bases, each with entries.
fn sample() -> (Arc<Memory>, Model, Writer) {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 1000);
    let mut writer = archive(&store, &mut model, 4);
    for number in 0..6 {
        if number % 3 == 0 {
            writer.add_base(&model);
        }
        model.commit();
        writer.catch_up(&model);
    }
    (store, model, writer)
}

#[test]
fn whatever_is_lost_all_commits_since_the_reported_moment_are_restored() {
    let names: Vec<String> = sample().0.objects.lock().unwrap().keys().cloned().collect();
    assert!(names.iter().any(|name| name.contains("parts")));
    for lost in 0..names.len() {
        let (store, model, mut writer) = sample();
        let mut auditor = Auditor::new(writer.log.clone());
        let last = writer.appender.last().unwrap();
        assert_eq!(auditor.check(&last, Depth::Retention).unwrap().hole, None);
        assert_eq!(auditor.restorable_since(), Some(model.commits[0].moment));
        let name = store.objects.lock().unwrap().keys().nth(lost).unwrap().clone();
        store.objects.lock().unwrap().remove(&name);
        let audit = auditor.check(&last, Depth::Retention);
        if name == writer.log.record_name(last.number) {
            assert!(matches!(audit, Err(ArchiverFault::EndLost(_))));
            continue;
        }
        assert!(audit.unwrap().hole.expect(&name).object.ends_with(&name));
        if auditor.restorable_since().is_none() {
            writer.add_base(&model);
            writer.catch_up(&model);
            auditor.check(&writer.appender.last().unwrap(), Depth::Retention).unwrap();
        }
        let since = auditor.restorable_since().expect(&name);
        for commit in model.commits.iter().filter(|it| it.moment.position.index >= since.position.index) {
            assert_restores(&store, Target::At(Place::Position(commit.moment.position)), commit);
        }
    }
}

#[test]
fn what_a_wrong_retention_has_only_announced_is_restored_and_stays() {
    let (store, mut model, mut writer) = sample();
    writer.expire(model.last().moment.time_us, 0);
    model.commit();
    writer.catch_up(&model);
    assert!(writer.appender.last().unwrap().keep_from > 0);
    writer.expire(model.last().moment.time_us, u64::MAX);
    assert_restores(&store, Target::Time(2000), &model.commits[1]);
    writer.expire(model.last().moment.time_us, 0);
    assert!(restore(&store, Target::Time(2000)).unwrap_err().contains("the oldest moment"));
}

#[test]
fn a_lost_base_makes_no_older_one_expire() {
    let (store, mut model, mut writer) = sample();
    store
        .objects
        .lock()
        .unwrap()
        .remove(&writer.log.record_name(writer.appender.last().unwrap().base.number));
    for _ in 0..2 {
        writer.expire(model.last().moment.time_us, 0);
        model.commit();
        writer.catch_up(&model);
    }
    assert_restores(&store, Target::Newest, model.last());
}

#[test]
fn a_long_audit_pauses_and_goes_on_after_a_new_base() {
    let (store, mut model, mut writer) = sample();
    for _ in 0..40 {
        writer.add_base(&model);
        model.commit();
        writer.catch_up(&model);
    }
    let mut auditor = Auditor::new(writer.log.clone());
    let mut reached = Vec::new();
    loop {
        let last = writer.appender.last().unwrap();
        let before = *store.lookups.lock().unwrap();
        auditor.handle_stored(&last, Vec::new());
        let audit = auditor.check(&last, Depth::Retention).unwrap();
        assert!(audit.hole.is_none() && *store.lookups.lock().unwrap() - before < 60);
        reached.push(auditor.restorable_since().unwrap().position.index);
        if !audit.is_paused {
            break;
        }
        writer.add_base(&model);
        model.commit();
        writer.catch_up(&model);
    }
    assert!(reached.len() > 2 && reached.is_sorted_by(|earlier, later| earlier > later), "{reached:?}");
    assert_eq!(auditor.restorable_since(), Some(model.commits[0].moment));
}
