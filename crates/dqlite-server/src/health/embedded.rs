//! The problems of programs that run SQLite themselves, such as those that embed a node.

use std::path::Path;

use dqlite_archive::ownership::shell_word;
use dqlite_formats::protocol::report::item;
use dqlite_os::access::folder;
use dqlite_wire::Role;

use super::member::Member;

/// The smallest SQLite file, which is longer than any stub.
const DATABASE_BYTES_MIN: u64 = 512;

/// Limit for the files that are named.
const FILES_MAX: usize = 10;

/// The values of `--pages`, from the least access to the most.
const ACCESS: [&str; 3] = ["off", "read", "write"];

/// The voters that refuse programs while they lead. Programs need what any voter offers, and embedded members need `write`.
pub fn missing_pages(members: &[Member], leader: Option<&str>) -> Vec<String> {
    let voters = || members.iter().filter(|it| it.server.role == Role::Voter && it.serves());
    let level = |member: &Member| ACCESS.iter().position(|it| member.get(item::PAGES).as_deref() == Some(it));
    let is_embedded = members.iter().any(|it| it.foreign.is_none() && it.get(item::EMBEDDED) == Some(true));
    let needed = if is_embedded { ACCESS.len() - 1 } else { voters().filter_map(level).max().unwrap_or(0) };
    if needed == 0 {
        return Vec::new();
    }
    let Some(wanted) = ACCESS.get(needed) else { return Vec::new() };
    let problem = |member: &Member| {
        let address = &member.server.address;
        let who = if leader == Some(address) { "the leader" } else { address };
        if member.get(item::ID).is_none() {
            return Some(format!("{who} is a node of the C library, which serves no pages to programs"));
        }
        // Before release 6, nodes do not report the option.
        let own = ACCESS.get(level(member).filter(|own| *own < needed)?)?;
        Some(format!("{who} runs with --pages {own}, and programs need --pages {wanted}"))
    };
    voters().filter_map(problem).collect()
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
