//! New addresses for a stopped node: what a start and `renumber` share.

use std::path::Path;

use anyhow::{bail, ensure};
use dqlite_wire::with_port;

use super::journal::Journal;
use super::offline::{Subject, inspect};
use super::{Content, Member};
use crate::settings::addresses::check_address;

/// The longest address that nodes accept from each other.
pub const ADDRESS_BYTES_MAX: usize = 4096;

/// The content of the directory for a start at `address`: an only member moves there. Fails after an unfinished
/// `renumber`.
pub fn moved(directory: &Path, content: Content, address: Option<&str>) -> anyhow::Result<Content> {
    Journal::close(directory)?;
    let Some(((id, known), address)) = content.identity().zip(address) else { return Ok(content) };
    // Only the log is sure: the list of members beside it may be some seconds old.
    let is_alone = || {
        let members = findings(directory, id).map(|found| logged_members(&found));
        members.is_ok_and(|found| matches!(found[..], [(only, _)] if only == id))
    };
    if known == address || !is_alone() {
        return Ok(content);
    }
    alone_at(id, address)
}

/// As [`moved`] for a node that may be running, by the list of members beside its log.
pub fn would_move(directory: &Path, content: Content, address: Option<&str>) -> anyhow::Result<Content> {
    match content.identity().zip(address) {
        Some(((id, known), address)) if known != address && content.members(directory).len() <= 1 => {
            alone_at(id, address)
        }
        _ => Ok(content),
    }
}

fn alone_at(id: u64, address: &str) -> anyhow::Result<Content> {
    check_new(address)?;
    let own = Member { id, address: address.to_owned(), role: 0 };
    Ok(Content::App { own: own.clone(), members: vec![own] })
}

pub fn check_new(address: &str) -> anyhow::Result<()> {
    ensure!(address.len() <= ADDRESS_BYTES_MAX, "an address of at most {ADDRESS_BYTES_MAX} bytes expected");
    let complete = with_port(address);
    let has_port =
        complete.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    let is_one_word = address.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '=' | ','));
    ensure!(has_port && is_one_word, "HOST:PORT expected as the new address, found {address:?}");
    check_address(address)
}

/// What the library finds in the directory of a stopped node that can start.
pub fn findings(directory: &Path, id: u64) -> anyhow::Result<Vec<(Subject, String)>> {
    let (_, found) = inspect(directory, id);
    if let Some((_, text)) = found.iter().find(|(kind, _)| *kind == Subject::Error) {
        bail!("{text}");
    }
    Ok(found)
}

/// The ids and addresses of the members in the log.
pub fn logged_members(found: &[(Subject, String)]) -> Vec<(u64, String)> {
    let member = |(subject, _): &(Subject, String)| {
        let Subject::Member(member) = subject else { return None };
        Some((member.id.0, String::from_utf8_lossy(&member.address).into_owned()))
    };
    found.iter().filter_map(member).collect()
}
