//! Damaged, missing, truncated and foreign objects give errors that name them, and never wrong pages.

use std::sync::Arc;

use fastrand::Rng;

use super::model::{Memory, Model, Writer, assert_restores, restore, verify};
use super::writers::archive;
use crate::Target;
use crate::format::body::{self, checksum};
use crate::format::header::RecordHeader;
use crate::format::{Flaw, decode_any};
use crate::log::Log;

fn random() -> Rng {
    Rng::with_seed(std::env::var("DQLITE_TEST_SEED").map_or(1, |text| text.parse().unwrap()))
}

/// Two bases, with entries before, between and after their records.
fn sample(seed: u64) -> (Arc<Memory>, Model) {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(seed, 7, 1000);
    (0..4).for_each(|_| model.commit());
    let mut writer = archive(&store, &mut model, 4);
    model.commit();
    writer.add_base(&model);
    for _ in 0..4 {
        model.commit();
        writer.catch_up(&model);
    }
    (store, model)
}

#[test]
fn any_damage_to_any_object_is_found_and_named() {
    let (store, model) = sample(1);
    let mut random = random();
    let intact = store.objects.lock().unwrap().clone();
    let foreign = sample(2).0.objects.lock().unwrap().clone();
    let log = Log { store: store.clone(), timeline: 7 };
    let newest = log.record_name(log.newest_below(u64::MAX).unwrap().unwrap());
    assert!(intact.keys().any(|name| name.contains("parts")));
    for (name, bytes) in &intact {
        let flipped = |at: usize| Some([&bytes[..at], &[bytes[at] ^ 4], &bytes[at + 1..]].concat());
        let other = intact.iter().find(|(other, _)| *other != name).map(|(_, bytes)| bytes.clone());
        let mut variants = vec![flipped(random.usize(..40)), flipped(random.usize(..bytes.len())), other];
        variants.push(Some(bytes[..random.usize(..bytes.len())].to_vec()));
        // Without its newest record, an archive is an earlier one.
        variants.extend((*name != newest).then_some(None));
        for variant in variants {
            let mut objects = intact.clone();
            objects.remove(name);
            objects.extend(variant.map(|bytes| (name.clone(), bytes)));
            *store.objects.lock().unwrap() = objects;
            assert!(verify(&store).iter().any(|text| text.contains(name)), "{name}");
            match restore(&store, Target::Newest) {
                Ok((moment, state)) => assert!(moment == model.last().moment && state == model.last().state),
                Err(error) => {
                    let offered =
                        model.commits.iter().find(|it| error.contains(&format!("restored is {}", it.moment)));
                    assert!(error.contains(name), "{error}");
                    assert_restores(
                        &store,
                        Target::Time(offered.expect(&error).moment.time_us),
                        offered.unwrap(),
                    );
                }
            }
        }
    }
    // The same cluster, by its name, with other content.
    for (name, bytes) in foreign.iter().filter(|(name, _)| intact.contains_key(*name)) {
        *store.objects.lock().unwrap() =
            intact.clone().into_iter().chain([(name.clone(), bytes.clone())]).collect();
        assert!(!verify(&store).is_empty(), "{name}");
    }
}

#[test]
fn a_writer_goes_on_with_a_copy_after_a_damaged_end() {
    let (store, mut model) = sample(3);
    let log = Log { store: store.clone(), timeline: 7 };
    let newest = log.record_name(log.newest_below(u64::MAX).unwrap().unwrap());
    store.objects.lock().unwrap().get_mut(&newest).unwrap().pop();
    model.commit();
    Writer::start(&store, &model, false, None).catch_up(&model);
    assert_restores(&store, Target::Newest, model.last());
}

#[test]
fn a_state_that_was_copied_again_needs_no_choice() {
    let (store, model) = sample(3);
    Writer::start(&store, &model, true, None).catch_up(&model);
    assert_restores(&store, Target::At(crate::Place::Position(model.last().moment.position)), model.last());
}

#[test]
fn stated_sizes_and_later_versions_are_refused() {
    let huge = body::seal(Vec::new(), &[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    assert_eq!(body::open(&huge, 0, None), Err(Flaw::Damaged("it states more than 4 MiB")));
    let mut later = RecordHeader::default().encode();
    later.splice(8..16, [2u32, !2].map(u32::to_le_bytes).concat());
    assert!(
        matches!(RecordHeader::decode(&later), Err(Flaw::Unreadable(text)) if text.contains("later release"))
    );
}

/// The checksums are made right, as a fuzzer's are.
#[test]
fn no_content_makes_the_reader_panic_or_loop() {
    let (store, _) = sample(4);
    let mut random = random();
    let intact = store.objects.lock().unwrap().clone();
    let records: Vec<_> = intact.iter().filter(|(name, _)| name.contains("log")).collect();
    for round in 0..300 {
        let (name, object) = records[random.usize(..records.len())];
        let mut header = object[..RecordHeader::BYTES - 8].to_vec();
        let mut payload = body::open(object, RecordHeader::BYTES, None).unwrap();
        assert!(decode_any(&header) > 0);
        let target = if round % 2 == 0 { &mut header } else { &mut payload };
        let at = random.usize(..target.len().min(256));
        target[at] = [0, 1, 0xff, random.u8(..)][random.usize(..4)];
        let _: usize = decode_any(target);
        header.extend(checksum(&header).to_le_bytes());
        let changed = (name.clone(), body::seal(header, &body::pack(&payload, None).unwrap()));
        *store.objects.lock().unwrap() = intact.clone().into_iter().chain([changed]).collect();
        // Without a database, nothing is written, whatever size one states.
        let directory = tempfile::tempdir().unwrap();
        let files = crate::replica::DatabaseFiles::open(directory.path()).unwrap();
        let replay = crate::Archive::open(store.clone(), None, None)
            .and_then(|it| it.replay(Target::Newest, Some(b"none")));
        if let Ok(mut replay) = replay {
            assert!(std::iter::from_fn(|| replay.next_event(&files).ok()?).take(100).count() < 100);
        }
    }
}

#[test]
fn the_corpus_of_the_fuzzer_has_a_valid_sample_of_each_layer() {
    let folder = std::path::Path::new("../../fuzz/corpus/archive");
    if std::env::var_os("DQLITE_TEST_REWRITE").is_some() {
        let store = Arc::new(Memory::default());
        let mut model = Model::new(1, 7, 1000);
        archive(&store, &mut model, 12);
        let log = Log { store, timeline: 7 };
        let entries =
            (1..=12).filter_map(|number| log.record(number, None).ok()).filter(|it| it.0.parts == 0);
        let (header, payload) = entries.filter(|it| it.1.len() > 100).min_by_key(|it| it.1.len()).unwrap();
        let header = header.encode()[..RecordHeader::BYTES - 8].to_vec();
        let packed = body::pack(&payload, None).unwrap();
        std::fs::create_dir_all(folder).unwrap();
        for (name, bytes) in [("header", header), ("body", packed), ("payload", payload)] {
            std::fs::write(folder.join(name), bytes).unwrap();
        }
    }
    for name in ["header", "body", "payload"] {
        assert!(decode_any(&std::fs::read(folder.join(name)).unwrap()) > 0, "{name}");
    }
}
