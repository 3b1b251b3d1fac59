//! New addresses for the members of a stopped cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use dqlite_formats::cluster::moves::{self, Move};
use dqlite_formats::cluster::names::MOVED_MEMBERS;
use dqlite_formats::cluster::{NodeId, Role};
use dqlite_wire::with_port;

use crate::directory::journal::{Journal, NewFiles};
use crate::directory::offline::{self, Subject};
use crate::directory::renumbering::{check_new, findings, logged_members};
use crate::directory::{Content, Member, check_owner, lock_if_present};
use crate::settings::{KEPT, Settings};
use crate::terminal::{print, print_error};

#[derive(Args)]
pub struct Options {
    /// The data directory of one node; run the same command for each
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The address of a member, as dqlite-node status shows it, and its new one
    #[arg(value_name = "OLD=NEW", required = true)]
    changes: Vec<String>,
}

/// Gives members new addresses in one directory. The log stays as it is: the first leader commits them.
pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let directory = &options.directory;
    let changes = parse(&options.changes)?;
    let changes = changes.into_iter().map(|(old, new)| (old.to_owned(), new.to_owned())).collect();
    offline::check_no_unlocked_writer(directory)?;
    let mut journal = match Journal::read(directory)? {
        Some(earlier) if earlier.changes == changes => earlier,
        Some(earlier) => earlier.check_finished(directory).and_then(|()| plan(directory, changes))?,
        None => plan(directory, changes)?,
    };
    let _lock = lock_if_present(directory)?;
    check_owner(directory)?;
    journal.carry_out(directory).context("the change of addresses has not finished: run it again")?;
    print(format_args!("the node is at {} now. Start it when all nodes are renumbered", journal.address))?;
    Ok(ExitCode::SUCCESS)
}

/// Works out the new files, and changes nothing.
fn plan(directory: &Path, changes: BTreeMap<String, String>) -> anyhow::Result<Journal> {
    let content = Content::of(directory)?;
    let Some((id, address)) = content.identity() else { bail!("{} has no node", directory.display()) };
    check_owner(directory)?;
    let found = findings(directory, id)?;
    let recovery = found.iter().find(|(kind, _)| *kind == Subject::Recovery).map(|(_, name)| name.as_str());

    let renumbered = |address: &str| changes.get(address).map_or(address, String::as_str).to_owned();
    let mut members = content.members(directory);
    let earlier = fs::read_to_string(directory.join(MOVED_MEMBERS)).unwrap_or_default();
    let earlier = if recovery.is_some_and(|name| moves::are_void(&earlier, name)) { "" } else { &earlier };
    let logged = logged_members(&found);
    let known = Addresses::collect(&logged, earlier, &members);
    let unknown: Vec<&str> =
        changes.keys().map(String::as_str).filter(|old| !known.has(old) && *old != address).collect();
    if unknown.len() == changes.len() {
        let all: Vec<&str> = known.0.values().map(|(now, _)| now.as_str()).collect();
        bail!("no member has the address {}; the cluster has {}", unknown.join(" or "), all.join(", "));
    }
    members.iter_mut().for_each(|member| member.address = renumbered(&member.address));
    check_distinct(members.iter().map(|member| member.address.clone()))?;
    // The member list is refreshed only periodically. But the log of a spare is older still.
    if !members.iter().any(|member| member.id == id && member.stored().role == Role::Spare) {
        check_distinct(logged.iter().filter_map(|(id, _)| known.0.get(id)).map(|(now, _)| renumbered(now)))?;
    }

    for old in unknown {
        print_error(format_args!("dqlite-node: this directory knows no member at {old}"));
    }

    let kept = if Settings::are_kept(directory) {
        Some(Settings::read(&directory.join(KEPT), false)?)
    } else {
        None
    };
    let files = NewFiles {
        id,
        app_role: if let Content::App { own, .. } = &content { Some(own.role) } else { None },
        members: members.into_iter().map(|Member { id, address, role }| (id, address, role)).collect(),
        moves: moves::history_line(recovery) + &known.moves(renumbered),
        kept: kept.map(|kept| {
            (kept.bind.as_deref().map(renumbered), kept.join.iter().map(|old| renumbered(old)).collect())
        }),
    };
    Ok(Journal { address: renumbered(address), unfinished: Some(files), changes })
}

fn check_distinct(mut addresses: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let mut taken = BTreeSet::new();
    if let Some(twice) = addresses.find(|address| !taken.insert(with_port(address))) {
        bail!(
            "two members would have the address {twice}; nothing was changed. If the one that has it now has left the \
             cluster, add {twice}=NEW with an unused address"
        );
    }
    Ok(())
}

/// The new address for each old one.
fn parse(changes: &[String]) -> anyhow::Result<BTreeMap<&str, &str>> {
    let mut parsed = BTreeMap::new();
    for change in changes {
        let (old, new) =
            change.split_once('=').with_context(|| format!("expected OLD=NEW, found {change:?}"))?;
        check_new(new)?;
        ensure!(parsed.insert(old, new).is_none(), "expected each old address once, found {old:?} twice");
    }
    Ok(parsed)
}

/// For each member ID: the current address, and all addresses that a log may still have for it.
struct Addresses(BTreeMap<u64, (String, BTreeSet<String>)>);

impl Addresses {
    /// Collects addresses from the log, the file of an earlier renumbering, and the member list. Later sources are
    /// newer.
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
    use crate::directory::renumbering::ADDRESS_BYTES_MAX;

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
