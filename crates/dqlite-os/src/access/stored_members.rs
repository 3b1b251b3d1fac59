//! The list of members that a host keeps in the data directory. A node that was always a spare has no other.

use std::path::Path;

use dqlite_formats::cluster::Role;
use dqlite_formats::cluster::names::NODE_STORE;
use dqlite_formats::cluster::server_files::decode_store;

use super::file::read_regular;

/// The list of go-dqlite's `app` package.
const APP_STORE: &str = "cluster.yaml";

/// The addresses and roles in a managed server's list, or else in that of go-dqlite, voters first. None where neither can
/// be read.
pub fn read(directory: &Path) -> Vec<(String, Role)> {
    let read = |name| read_regular(&directory.join(name)).map(|(text, _)| text).unwrap_or_default();
    let mut members: Vec<_> = match decode_store(&read(NODE_STORE)) {
        Ok(Some(members)) => members
            .into_iter()
            .filter_map(|it| Some((String::from_utf8(it.address).ok()?, it.role)))
            .collect(),
        Ok(None) | Err(_) => members_in_yaml(&read(APP_STORE)),
    };
    members.sort_by_key(|(_, role)| *role);
    members
}

/// go-dqlite writes each address on a line of its own, in quotes if it begins with `[` or `@`, and the role after it.
pub fn members_in_yaml(text: &str) -> Vec<(String, Role)> {
    let mut members = Vec::new();
    for (key, value) in text.lines().filter_map(|line| line.trim_start_matches([' ', '-']).split_once(": ")) {
        match (key.to_ascii_lowercase().as_str(), value.trim(), members.last_mut()) {
            ("address", address, _) => {
                members.push((address.trim_matches(['"', '\'']).to_owned(), Role::Voter))
            }
            ("role", "1", Some((_, role))) => *role = Role::StandBy,
            ("role", "2", Some((_, role))) => *role = Role::Spare,
            _ => {}
        }
    }
    members
}
