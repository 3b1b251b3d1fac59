//! Check of the small files that a node reads only at its start, and without which it would not serve again.

use std::io::{self, ErrorKind};

use dqlite_formats::cluster::names::{NODE_STORE, SERVER_INFO};
use dqlite_formats::cluster::server_files::{ServerInfo, decode_store};

use crate::codec::client::verify::Finding;
use crate::disk::{Disk, RealDisk};
use crate::format::metadata;
use crate::format::names::METADATA;

const FOR_METADATA: &str =
    "take a backup before the node stops, check this machine's disk, and replace the node";
const FOR_STORE: &str = "the node rewrites it when it next asks the leader for the members: check this machine's disk, and verify again";

#[derive(Clone)]
pub struct StartFiles {
    /// What a managed server has started with. Other programs have no such file.
    info: Option<ServerInfo>,
}

impl StartFiles {
    /// Remembers the files of a node that starts.
    pub fn read(disk: &mut RealDisk) -> Self {
        let text = disk.read_all(SERVER_INFO).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        Self { info: text.and_then(|text| ServerInfo::decode(&text).ok()?) }
    }

    /// Returns the damage that the files have now.
    pub(super) fn check(&self, disk: &mut impl Disk) -> io::Result<Vec<Finding>> {
        let mut damage = Vec::new();
        // Check twice: the node may have been writing one of the two files the first time.
        damage.extend(
            check_metadata(disk)?.and(check_metadata(disk)?).map(|text| (text, FOR_METADATA.to_owned())),
        );
        if let Some(info @ ServerInfo { address, id }) = &self.info {
            if content(disk, SERVER_INFO)? != info.encode().as_bytes() {
                let action =
                    format!("before the node restarts, write the three lines v1, {address} and {id} into it");
                damage.push((format!("{SERVER_INFO} is damaged or missing"), action));
            }
            if !str::from_utf8(&content(disk, NODE_STORE)?).is_ok_and(|text| decode_store(text).is_ok()) {
                damage.push((format!("{NODE_STORE} is damaged"), FOR_STORE.to_owned()));
            }
        }
        Ok(damage.into_iter().map(|(text, action)| Finding { database: Vec::new(), text, action }).collect())
    }
}

/// The reason why a start would refuse the files with the term and the vote.
fn check_metadata(disk: &mut impl Disk) -> io::Result<Option<String>> {
    let [first, second] =
        METADATA.map(|name| content(disk, name).map(|bytes| metadata::decode(name, &bytes)));
    let first = first?;
    let second = second?;
    Ok(first.and_then(|first| metadata::newer(first, second?)).err().map(|error| error.to_string()))
}

/// Reads a file. A missing file counts as empty, as it does at startup.
fn content(disk: &mut impl Disk, name: &str) -> io::Result<Vec<u8>> {
    match disk.read_all(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|error| io::Error::other(format!("{name}: {error}"))),
    }
}
