//! Archives as files: encryption, and one of format 1, which every later release must read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::model::{Memory, Model, State, Writer, restore_from};
use crate::format::body::checksum;
use crate::keys::{Identities, Recipients};
use crate::store::Directory;
use crate::{Decrypt, Place, Store, Target};

fn recorded() -> PathBuf {
    std::path::absolute("recorded").unwrap()
}

#[expect(deprecated, reason = "X25519 keys are what age-keygen makes by default")]
fn key_file(path: &Path) -> (Arc<Recipients>, Arc<dyn Decrypt>) {
    use age::secrecy::ExposeSecret;
    let key = age::x25519::Identity::generate();
    let text = format!(
        "# Only for tests. Its public key: {}\n{}\n",
        key.to_public(),
        key.to_string().expose_secret()
    );
    std::fs::write(path, text).unwrap();
    (
        Arc::new(Recipients::parse(&key.to_public().to_string()).unwrap()),
        Arc::new(Identities::read(path).unwrap()),
    )
}

fn digest(state: &State) -> u64 {
    let pages = |(name, pages): (&Vec<u8>, &Vec<Arc<Vec<u8>>>)| {
        [name.clone(), pages.iter().flat_map(|page| checksum(page).to_le_bytes()).collect()].concat()
    };
    checksum(&state.iter().flat_map(pages).collect::<Vec<u8>>())
}

#[test]
fn an_encrypted_archive_shows_no_name_and_needs_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let (public, secret) = key_file(&directory.path().join("a"));
    let (_, other) = key_file(&directory.path().join("b"));
    let store = Arc::new(Memory::default());
    let mut model = Model::new(1, 7, 1000);
    let mut writer = Writer::start(&store, &model, false, Some(public));
    (0..10).for_each(|_| model.commit());
    writer.catch_up(&model);
    let page =
        &model.last().state.values().flatten().find(|page| page.iter().any(|byte| *byte != 0)).unwrap();
    let content = &page[page.iter().position(|byte| *byte != 0).unwrap()..][..16];
    assert!(!store.objects.lock().unwrap().values().any(|it| it.windows(16).any(|window| window == content)));
    let restore = |keys| restore_from(store.clone(), keys, Target::Newest);
    assert!(restore(Some(secret)).unwrap().1 == model.last().state);
    assert!(restore(None).unwrap_err().contains("it is encrypted: give --identity"));
    assert!(restore(Some(other)).unwrap_err().contains("--identity does not decrypt it"));
    let error = Recipients::parse("AGE-SECRET-KEY-1SECRET").err().unwrap().to_string();
    assert!(error.contains("public key") && !error.contains("SECRET"), "{error}");
}

/// Writes the recording, which has plain and encrypted objects, parts, patches and two bases. It never changes.
fn record() {
    let store = Arc::new(Memory::default());
    let mut model = Model::new(5, 7, 1000);
    std::fs::create_dir(recorded()).unwrap();
    for keys in [None, Some(key_file(&recorded().join("key")).0 as Arc<dyn crate::Encrypt>)] {
        let mut writer = Writer::start(&store, &model, false, keys.clone());
        for _ in 0..2 {
            (0..3).for_each(|_| model.commit());
            writer.catch_up(&model);
        }
        keys.inspect(|_| writer.add_base(&model));
        writer.catch_up(&model);
    }
    let files = Directory::open(&recorded().join("1"));
    store
        .objects
        .lock()
        .unwrap()
        .iter()
        .for_each(|(name, bytes)| assert!(files.create(name, bytes).unwrap()));
    let line = |it: &super::model::Commit| format!("{} {:016x}\n", it.moment.position, digest(&it.state));
    std::fs::write(recorded().join("states"), model.commits.iter().map(line).collect::<String>()).unwrap();
}

#[test]
fn an_archive_of_format_1_gives_each_of_its_states() {
    if !recorded().exists() && std::env::var_os("DQLITE_TEST_REWRITE").is_some() {
        record();
    }
    let keys: Arc<dyn Decrypt> = Arc::new(Identities::read(&recorded().join("key")).unwrap());
    let states = std::fs::read_to_string(recorded().join("states")).unwrap();
    assert_eq!(states.lines().count(), 13);
    for (position, expected) in states.lines().filter_map(|line| line.split_once(' ')) {
        let store = Arc::new(Directory::open(&recorded().join("1")));
        let target = position.parse::<Place>().unwrap();
        let (_, state) = restore_from(store, Some(keys.clone()), Target::At(target)).unwrap();
        assert_eq!(format!("{:016x}", digest(&state)), expected, "{position}");
    }
}
