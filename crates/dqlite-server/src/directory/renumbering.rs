//! New addresses for a stopped node: what a start and `renumber` share.

use std::path::Path;

use anyhow::{bail, ensure};
use dqlite_wire::with_port;

use super::offline::{Subject, inspect};
use crate::settings::addresses::check_address;

/// The longest address that nodes accept from each other.
pub const ADDRESS_BYTES_MAX: usize = 4096;

pub fn check_new(address: &str) -> anyhow::Result<()> {
    ensure!(address.len() <= ADDRESS_BYTES_MAX, "expected an address of at most {ADDRESS_BYTES_MAX} bytes");
    let complete = with_port(address);
    let has_port =
        complete.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    let is_one_word = address.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '=' | ','));
    ensure!(has_port && is_one_word, "expected HOST:PORT as the new address, found {address:?}");
    check_address(address)
}

/// Inspects the directory of a stopped node. Fails if any finding is an error.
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
