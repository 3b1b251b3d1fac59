//! Small checks of a survey: page access and stubs for programs that run SQLite themselves, SQLite extensions, and the
//! results of `dqlite-node verify`.

use std::collections::BTreeSet;
use std::path::Path;

use dqlite_archive::ownership::shell_word;
use dqlite_formats::protocol::report::item;
use dqlite_formats::protocol::verify::Check;
use dqlite_os::access::folder;
use dqlite_wire::Role;

use super::member::Member;

/// The smallest SQLite file, which is longer than any stub.
const DATABASE_BYTES_MIN: u64 = 512;

/// Limit for the files that are named.
const FILES_MAX: usize = 10;

/// The values of `--pages`, from the least access to the most.
const ACCESS: [&str; 3] = ["off", "read", "write"];

/// Reports voters that would refuse page access to programs if they became leader. The required level is the highest
/// that any voter offers, or `write` if a member is embedded.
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
        let own = ACCESS.get(level(member).filter(|own| *own < needed)?)?;
        Some(format!("{who} runs with --pages {own}, and programs need --pages {wanted}"))
    };
    voters().filter_map(problem).collect()
}

/// Reports ordinary SQLite files in the folder for stubs. They are not opened, because closing one would drop this
/// process's locks on it.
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

/// Reports voters whose SQLite extensions differ from the leader's. After a failover the same SQL would fail, or mean
/// something else.
pub fn different_extensions(members: &[Member], leader: Option<&str>) -> Vec<String> {
    let voters = || members.iter().filter(|member| member.server.role == Role::Voter && member.serves());
    let Some(wanted) = voters().find(|it| Some(&*it.server.address) == leader).map(extensions_of) else {
        return Vec::new();
    };
    let problem = |member: &Member| {
        format!(
            "{} has other extensions than the leader: {} instead of {wanted}",
            member.server.address,
            extensions_of(member)
        )
    };
    voters().filter(|member| !are_equivalent(&extensions_of(member), &wanted)).map(problem).collect()
}

fn extensions_of(member: &Member) -> String {
    member.get(item::SQLITE_EXTENSIONS).unwrap_or_else(|| "none".to_owned())
}

/// Compares two lists of `NAME/PLATFORM/CHECKSUM`. Between platforms only the names can be compared.
fn are_equivalent(one: &str, other: &str) -> bool {
    let is_same = |a: &str, b: &str| match (a.split_once('/'), b.split_once('/')) {
        (Some((_, a)), Some((_, b))) if a.split('/').next() == b.split('/').next() => a == b,
        (Some((a, _)), Some((b, _))) => a == b,
        _ => a == b,
    };
    let covers = |one: &str, other: &str| one.split(',').all(|a| other.split(',').any(|b| is_same(a, b)));
    covers(one, other) && covers(other, one)
}

/// The findings of `dqlite-node verify` that the members store. All store those about the archive, so duplicates are dropped.
pub fn failed_verifications(members: &[Member]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for member in members.iter().filter(|member| member.foreign.is_none()) {
        for check in Check::ALL {
            let subject = if check == Check::Archive { "the archive" } else { &member.server.address };
            let findings = member.get(item::findings(check)).unwrap_or_default();
            found.extend(findings.lines().map(|it| format!("{subject} failed verification: {it}")));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::are_equivalent;

    #[test]
    fn files_are_compared_by_content_and_between_platforms_by_name() {
        for same in ["b/x86/2,a/x86/1", "renamed/x86/1,b/x86/2", "a/arm/3,b/arm/4"] {
            assert!(are_equivalent("a/x86/1,b/x86/2", same), "{same}");
        }
        for other in ["none", "a/x86/1", "a/x86/1,b/x86/3", "a/arm/3,c/arm/4", "a/x86/1,b/x86/2,c/x86/3"] {
            assert!(!are_equivalent("a/x86/1,b/x86/2", other), "{other}");
        }
        assert!(are_equivalent("none", "none"));
    }
}
