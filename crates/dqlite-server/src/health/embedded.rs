//! The problems of programs that embed a node.

use std::path::Path;

use dqlite_access::folder;
use dqlite_archive::ownership::shell_word;
use dqlite_protocol::report::item;

use super::member::Member;

/// The smallest SQLite file, which is longer than any stub.
const DATABASE_BYTES_MIN: u64 = 512;

/// Limit for the files that are named.
const FILES_MAX: usize = 10;

/// Why embedded members cannot use the leader, which comes first.
pub fn missing_pages(members: &[Member]) -> Option<String> {
    members.iter().find(|it| it.foreign.is_none() && it.get(item::EMBEDDED) == Some(true))?;
    let leader = members.first()?.answer.as_ref().ok()?;
    if leader.get(item::ID).is_none() {
        return Some("the leader is a node of the C library, which serves no pages to programs".to_owned());
    }
    // Before release 6, nodes do not report the option.
    let pages = leader.get(item::PAGES).filter(|pages| pages != "write")?;
    Some(format!("the leader runs with --pages {pages}, and programs need --pages write"))
}

/// The ordinary databases that stand where stubs belong. None is opened: its close would drop this process's locks.
pub fn local_files(data: &Path) -> Vec<String> {
    let describe = |path: &Path| {
        let stem = path.file_name()?.to_str()?.strip_suffix(".db")?;
        path.metadata().ok().filter(|it| it.is_file() && it.len() >= DATABASE_BYTES_MIN)?;
        // Options may follow the name.
        let stem = stem.split_once('.').filter(|(_, rest)| rest.contains('=')).map_or(stem, |(name, _)| name);
        let name = shell_word(&folder::database_of(stem).unwrap_or_else(|| stem.to_owned()));
        let [data, file] = [data, path].map(|it| shell_word(&it.to_string_lossy()));
        Some(format!(
            "{file} is a local database, which is not replicated: stop its writers, run `dqlite-node load --data {data} \
             {name} {file}`, and move the file away"
        ))
    };
    let entries = data.join(folder::NAME).read_dir().into_iter().flatten().flatten();
    entries.filter_map(|entry| describe(&entry.path())).take(FILES_MAX).collect()
}
