//! New addresses: for an only member at its start, and for the members of a stopped cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use dqlite_cluster::NodeId;
use dqlite_cluster::moves::{self, Move};
use dqlite_cluster::names::MOVED_MEMBERS;
use dqlite_wire::with_port;

use crate::files;
use crate::library::offline::inspect;
use crate::serve::check_address;
use crate::serve::directory::{Content, LOCK, Member, check_owner};
use crate::serve::settings::{KEPT, Settings};
use crate::stdio::{print, print_error};

/// The longest address that nodes accept from each other.
const ADDRESS_BYTES_MAX: usize = 4096;

#[derive(Args)]
pub struct Renumber {
    /// The data directory of one node; run the same command for each
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The address of a member, as dqlite-node status shows it, and its new one
    #[arg(value_name = "OLD=NEW", required = true)]
    changes: Vec<String>,
}

/// The content of the directory for a start at `address`: an only member moves there.
pub fn moved(directory: &Path, content: Content, address: Option<&str>) -> anyhow::Result<Content> {
    let Some(((id, known), address)) = content.identity().zip(address) else { return Ok(content) };
    // Only the log is sure: the list of members beside it may be some seconds old.
    let is_alone =
        || logged_members(directory, id).is_ok_and(|found| matches!(found[..], [(only, _)] if only == id));
    if known == address || !is_alone() {
        return Ok(content);
    }
    check_new(address)?;
    let own = Member { id, address: address.to_owned(), role: 0 };
    Ok(Content::App { own: own.clone(), members: vec![own] })
}

/// Gives members new addresses in one directory. The log stays as it is: the first leader commits them.
pub fn renumber(options: &Renumber) -> anyhow::Result<ExitCode> {
    let (directory, changes) = (&options.directory, parse(&options.changes)?);
    let content = Content::of(directory)?;
    let Some((id, address)) = content.identity() else { bail!("{} has no node", directory.display()) };
    check_owner(directory)?;
    let logged = logged_members(directory, id)?;
    let lock = File::open(directory.join(LOCK));
    ensure!(!lock.as_ref().is_ok_and(|lock| lock.try_lock().is_err()), "{} is in use", directory.display());

    let renumbered = |address: &str| changes.get(address).map_or(address, |new| new).to_owned();
    let mut members = content.members(directory);
    let earlier = fs::read_to_string(directory.join(MOVED_MEMBERS)).unwrap_or_default();
    let known = Addresses::collect(&logged, &earlier, &members);
    let unknown: Vec<&str> =
        changes.keys().copied().filter(|old| !known.has(old) && *old != address).collect();
    if unknown.len() == changes.len() {
        let all: Vec<&str> = known.0.values().map(|(now, _)| now.as_str()).collect();
        bail!("no member has the address {}; the cluster has {}", unknown.join(" or "), all.join(", "));
    }
    members.iter_mut().for_each(|member| member.address = renumbered(&member.address));
    let mut taken = BTreeSet::new();
    if let Some(twice) = members.iter().find(|member| !taken.insert(with_port(&member.address))) {
        bail!("two members would have the address {}; nothing was changed", twice.address);
    }

    let new = renumbered(address);
    files::replace(&directory.join(MOVED_MEMBERS), known.moves(renumbered).as_bytes(), 0o600)?;
    if Settings::are_kept(directory) {
        let mut kept = Settings::read(&directory.join(KEPT), false)?;
        kept.address = Some(new.clone());
        kept.bind.iter_mut().chain(&mut kept.join).for_each(|address| *address = renumbered(address));
        kept.keep(directory)?;
    }
    content.keep_addresses(directory, &new, &members)?;
    for old in unknown {
        print_error(format_args!("dqlite-node: this directory knows no member at {old}"));
    }
    print(format_args!("the node is at {new} now. Start it when all nodes are renumbered"))?;
    Ok(ExitCode::SUCCESS)
}

/// The new address for each old one.
fn parse(changes: &[String]) -> anyhow::Result<BTreeMap<&str, &str>> {
    let mut parsed = BTreeMap::new();
    for change in changes {
        let (old, new) =
            change.split_once('=').with_context(|| format!("OLD=NEW expected, found {change:?}"))?;
        check_new(new)?;
        ensure!(parsed.insert(old, new).is_none(), "each old address once expected, found {old:?} twice");
    }
    Ok(parsed)
}

fn check_new(address: &str) -> anyhow::Result<()> {
    ensure!(address.len() <= ADDRESS_BYTES_MAX, "an address of at most {ADDRESS_BYTES_MAX} bytes expected");
    let complete = with_port(address);
    let has_port =
        complete.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    let is_one_word = address.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '=' | ','));
    ensure!(has_port && is_one_word, "HOST:PORT expected as the new address, found {address:?}");
    check_address(address)
}

/// The ids and addresses of the members in the log of a stopped node.
fn logged_members(directory: &Path, id: u64) -> anyhow::Result<Vec<(u64, String)>> {
    let (_, found) = inspect(directory, id)?;
    if let Some((_, text)) = found.iter().find(|(kind, _)| kind == "error") {
        bail!("{text}");
    }
    let member = |text: &str| {
        let member = dqlite_cluster::Member::decode_finding(text)?;
        Some((member.id.0, String::from_utf8(member.address).ok()?))
    };
    let members = found.iter().filter(|(kind, _)| kind == "member");
    members
        .map(|(_, text)| member(text).with_context(|| format!("a member expected, found {text:?}")))
        .collect()
}

/// For each member: its address now, and all that a log may still have for it.
struct Addresses(BTreeMap<u64, (String, BTreeSet<String>)>);

impl Addresses {
    /// From the log, the file of an earlier renumbering and the list of members. Each is newer than the one before.
    fn collect(logged: &[(u64, String)], earlier: &str, members: &[Member]) -> Self {
        let mut known = Self(BTreeMap::new());
        logged.iter().for_each(|(id, address)| known.note(*id, address));
        // A malformed line is dropped, so that this command mends the file.
        for Move { id, old, new } in earlier.lines().flat_map(moves::decode).flatten() {
            [old, new].iter().for_each(|address| known.note(id.0, address));
        }
        members.iter().for_each(|member| known.note(member.id, &member.address));
        known
    }

    fn note(&mut self, id: u64, address: &str) {
        let (now, all) = self.0.entry(id).or_default();
        address.clone_into(now);
        all.insert(address.to_owned());
    }

    fn has(&self, address: &str) -> bool {
        self.0.values().any(|(now, _)| now == address)
    }

    /// The content of [`MOVED_MEMBERS`].
    fn moves(&self, renumbered: impl Fn(&str) -> String) -> String {
        let mut found = Vec::new();
        for (id, (now, all)) in &self.0 {
            let new = renumbered(now);
            let others = all.iter().filter(|old| **old != new);
            found.extend(others.map(|old| Move { id: NodeId(*id), old: old.clone(), new: new.clone() }));
        }
        moves::encode(&found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_renumbering_before_a_start_goes_on_from_the_first() {
        let logged = [(1, "a".to_owned()), (2, "b".to_owned())];
        let members = [Member { id: 1, address: "c".to_owned(), role: 0 }];
        let known = Addresses::collect(&logged, "1\ta\tc\n2\tb\td\n", &members);
        assert_eq!(known.moves(|now| now.replace('c', "e").replace('d', "b")), "1\ta\te\n1\tc\te\n2\td\tb\n");
    }

    #[test]
    fn what_is_no_change_of_address_is_refused() {
        let long = format!("a:1={}:1", "b".repeat(ADDRESS_BYTES_MAX));
        for wrong in
            ["a:1", "a:1=", "a:1=b:0", "a:1=b:x", "a:1=b\t:1", "a:1=0.0.0.0:1", "a:1=b:1,c:1=d:1", &long]
        {
            parse(&[wrong.to_owned()]).expect_err(wrong);
        }
        parse(&["a:1=b:1".to_owned(), "a:1=c:1".to_owned()]).unwrap_err();
        assert_eq!(parse(&["a:1=[::1]:1".to_owned()]).unwrap().len(), 1);
    }
}
