//! The list of members that a host keeps in the data directory. A node that was always a spare has no other.

use std::path::Path;

use dqlite_cluster::names::NODE_STORE;
use dqlite_cluster::server_files::decode_store;

use super::file::read_regular;

/// The list of go-dqlite's `app` package.
const APP_STORE: &str = "cluster.yaml";

/// The addresses in a managed server's list, or else in that of go-dqlite. None where neither can be read.
pub fn addresses(directory: &Path) -> Vec<String> {
    let read = |name| read_regular(&directory.join(name)).map(|(text, _)| text).unwrap_or_default();
    match decode_store(&read(NODE_STORE)) {
        Ok(Some(members)) => {
            members.into_iter().filter_map(|it| String::from_utf8(it.address).ok()).collect()
        }
        Ok(None) | Err(_) => read(APP_STORE).lines().filter_map(address_in_yaml).collect(),
    }
}

/// go-dqlite writes each address on a line of its own, in quotes if it begins with `[` or `@`.
fn address_in_yaml(line: &str) -> Option<String> {
    let (key, value) = line.trim_start_matches([' ', '-']).split_once(": ")?;
    key.eq_ignore_ascii_case("address").then(|| value.trim().trim_matches(['"', '\'']).to_owned())
}
