//! Exports from the directories that the C library has made, intact and damaged.

use std::fs;
use std::path::Path;

use dqlite::admin::export::{Export, ExportAll, Finding};
use dqlite::base::{Index, NodeId};
use serde_json::json;
use tempfile::TempDir;

use crate::golden_datadir::{GOLDENS, disk_of, sha1, start};
use crate::support::datadir::{Golden, rebuild_up_to};

/// For each damaged directory: the position of the export of `test`, its rows, and a part of what it says of the
/// damage. Without that, it must find none.
const DAMAGED: &[(&str, PositionAndRows, &str)] = &[
    ("closed-last-empty", Some((10, 8)), "entries 11 to 14 are missing"),
    ("closed-last-flip", Some((11, 9)), "entries 12 to 14 are missing"),
    ("closed-last-short", Some((11, 9)), "entries 12 to 14 are missing"),
    ("closed-last-whole-batch-missing", Some((12, 10)), "entries 13 to 14 are missing"),
    ("closed-middle-flip", Some((7, 5)), "entries 8 to 14 are missing"),
    ("closed-middle-short", Some((7, 5)), "entries 8 to 14 are missing"),
    ("closed-middle-zero-tail", Some((14, 12)), ""),
    ("closed-missing-first", None, "nor the beginning of its log"),
    ("closed-missing-middle", Some((6, 4)), "entries 7 to 14 are missing"),
    ("closed-overlap", Some((14, 12)), ""),
    ("closed-zero-tail", Some((14, 12)), ""),
    ("first-entry-not-configuration", None, "nor the beginning of its log"),
    ("metadata-both-empty", Some((16, 6)), ""),
    ("metadata-both-format", Some((16, 6)), ""),
    ("metadata-long", Some((14, 12)), ""),
    ("metadata-missing", Some((14, 12)), ""),
    ("metadata-one-format", Some((16, 6)), ""),
    ("metadata-same-version", Some((16, 6)), ""),
    ("metadata-short", Some((16, 6)), ""),
    ("metadata-version-zero", Some((14, 12)), ""),
    ("metadata1-empty", Some((14, 12)), ""),
    ("open-bad-type", Some((7, 5)), "entries after 7 are missing"),
    ("open-first-flip", None, "entries 2 to 8 are missing"),
    ("open-format", None, "entries 2 to 8 are missing"),
    ("open-middle-flip", Some((3, 1)), "entries 4 to 8 are missing"),
    ("open-short", Some((7, 5)), "entries after 7 are missing"),
    ("open-tiny", None, "entries after 1 are missing"),
    ("snapshot-ahead-no-open", Some((1000, 22)), ""),
    ("snapshot-ahead-of-log", Some((1000, 22)), "entries after 1000 are missing"),
    ("snapshot-empty", Some((26, 24)), "snapshot-1-24-"),
    ("snapshot-log-gap", Some((24, 22)), "entries 25 to 44 are missing"),
    ("snapshot-lz4-flip", Some((26, 24)), "snapshot-1-24-"),
    ("snapshot-lz4-short", Some((26, 24)), "snapshot-1-24-"),
    ("snapshot-meta-flip", Some((26, 24)), "snapshot-1-24-"),
    ("snapshot-meta-format", Some((26, 24)), "snapshot-1-24-"),
    ("snapshot-meta-short", Some((26, 24)), "snapshot-1-24-"),
    ("snapshot-no-data", Some((26, 24)), ""),
    ("snapshot-no-meta", Some((26, 24)), ""),
    ("snapshot-no-meta-both", Some((26, 24)), "used unchecked"),
    ("snapshot-raw-flip", Some((26, 24)), ""),
    ("snapshot-raw-short", Some((26, 24)), "snapshot-1-24-"),
    ("torn-header", Some((7, 5)), ""),
    ("torn-last-batch", Some((7, 5)), ""),
    ("two-open-gap", Some((8, 6)), ""),
];

type PositionAndRows = Option<(u64, i64)>;

fn directory(golden: &Golden) -> TempDir {
    let place = TempDir::new().unwrap();
    golden.files.iter().for_each(|(name, bytes)| fs::write(place.path().join(name), bytes).unwrap());
    place
}

/// The file, if there is one, and the findings.
fn export(
    directory: &Path,
    database: &str,
    position: Option<u64>,
) -> (Option<Vec<u8>>, Vec<(Finding, String)>) {
    let (place, mut found) = (TempDir::new().unwrap(), Vec::new());
    let target = place.path().join("exported");
    let export =
        Export { directory, database: database.as_bytes(), position: position.map(Index), target: &target };
    let is_written = export.run(|kind, text| found.push((kind, text)));
    assert_eq!(is_written, target.exists());
    (fs::read(target).ok(), found)
}

fn rows(mut bytes: Vec<u8>) -> i64 {
    bytes[18..20].fill(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), bytes).unwrap();
    let connection = rusqlite::Connection::open(file.path()).unwrap();
    connection.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).unwrap_or(-1)
}

#[test]
fn every_database_of_an_intact_directory_is_exported_byte_for_byte() {
    let mut count = 0;
    for golden in GOLDENS.iter().filter(|golden| !golden.name.starts_with("corrupt-")) {
        let place = directory(golden);
        for (name, expected) in golden.expected["databases"].as_object().into_iter().flatten() {
            let (file, mut found) = export(place.path(), name, None);
            found.retain(|(kind, _)| *kind != Finding::Note);
            let last = golden.expected["start"]["last_index"].to_string();
            assert_eq!(
                found,
                [(Finding::Position(Index(last.parse().unwrap())), last)],
                "{} {name}",
                golden.name
            );
            assert_eq!(json!(sha1(&file.unwrap())), expected["sha1"], "{} {name}", golden.name);
            count += 1;
        }
    }
    assert!(count > 30, "only {count} databases");
}

#[test]
fn each_file_of_an_export_of_all_databases_is_that_of_its_own_export() {
    let is_damaged = |found: &[(Finding, String)]| found.iter().any(|(kind, _)| *kind == Finding::Damage);
    for golden in GOLDENS.iter() {
        let place = directory(golden);
        let folder = TempDir::new().unwrap();
        let mut found = Vec::new();
        let all = ExportAll { directory: place.path(), position: None, folder: folder.path() };
        let all = all.run(|kind, text| found.push((kind, text)));
        let listed = golden.expected["databases"].as_object().into_iter().flatten();
        let written = all.iter().map(|(name, _)| str::from_utf8(name).unwrap());
        for name in listed.map(|(name, _)| name.as_str()).chain(written).chain(["test"]) {
            let (own, own_found) = export(place.path(), name, None);
            match all.iter().find(|(it, _)| it == name.as_bytes()) {
                Some((_, path)) => {
                    assert!(own == fs::read(path).ok(), "{} {name}", golden.name);
                    assert_eq!(is_damaged(&found), is_damaged(&own_found), "{}: {found:?}", golden.name);
                }
                // Only a database that was never written may be left out.
                None => assert!(own.is_none_or(|it| it.len() <= 4096), "{} {name}", golden.name),
            }
        }
    }
}

#[test]
fn every_position_that_a_snapshot_or_the_log_reaches_is_exported() {
    for name in ["c1186-databases", "c1111-snapshot", "c1186-snapshot-lz4"] {
        let golden = GOLDENS.iter().find(|golden| golden.name == name).unwrap();
        let (place, mut loaded) =
            (directory(golden), start(&mut disk_of(&golden.files), NodeId(1), true).unwrap());
        if loaded.first_index == Index(1) {
            loaded.snapshot = None;
        }
        let (newest, last) = (loaded.snapshot.as_ref().map_or(1, |it| it.meta.index.0), loaded.last_index.0);
        for position in newest..=last {
            let expected = rebuild_up_to(&loaded, Index(position)).get("test").map(|image| image.bytes());
            let (file, found) = export(place.path(), "test", Some(position));
            assert!(file == expected && found.len() == 1, "{name} at {position}: {found:?}");
        }
        let says = |position, part: &str| export(place.path(), "test", Some(position)).1[0].1.contains(part);
        assert!(says(last + 1, &format!("too late: the log ends at {last}")), "{name}");
        assert!(
            says(1, if newest == 1 { "no database 'test' at position 1" } else { "too early" }),
            "{name}"
        );
    }
}

#[test]
fn a_damaged_directory_gives_what_is_intact_and_names_the_rest() {
    let damaged: Vec<_> = GOLDENS.iter().filter(|golden| golden.name.starts_with("corrupt-")).collect();
    for golden in &damaged {
        let (file, found) = export(directory(golden).path(), "test", None);
        let text = |kinds: &[Finding]| -> Vec<&str> {
            found.iter().filter(|(kind, _)| kinds.contains(kind)).map(|(_, text)| text.as_str()).collect()
        };
        let position = found.iter().find(|(kind, _)| matches!(kind, Finding::Position(_)));
        let result = file.map(|file| (position.unwrap().1.parse().unwrap(), rows(file)));
        let damage = text(&[Finding::Damage, Finding::Error]).join("; ");
        let (_, expected, part) =
            DAMAGED.iter().find(|(name, ..)| golden.name == format!("corrupt-{name}")).unwrap();
        assert_eq!(result, *expected, "{}: {damage}", golden.name);
        assert!(damage.contains(part) && damage.is_empty() == part.is_empty(), "{}: {damage}", golden.name);
    }
    assert_eq!(damaged.len(), DAMAGED.len());
}

#[test]
fn an_open_segment_without_its_first_block_is_damaged() {
    let golden = GOLDENS.iter().find(|golden| golden.name == "corrupt-torn-last-batch").unwrap();
    let (name, bytes) = golden.files.iter().find(|(name, _)| *name == "open-1").unwrap();
    let (place, mut bytes) = (directory(golden), bytes.clone());
    bytes[..4096].fill(0);
    fs::write(place.path().join(name), bytes).unwrap();
    let (_, found) = export(place.path(), "test", None);
    assert!(
        found.iter().any(|(kind, text)| *kind == Finding::Damage && text.contains("open-1")),
        "{found:?}"
    );
}
