//! An operator who knows only what is printed, and runs each command as it stands.

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use dqlite_wire::follow::Position;

use super::site::{LOCATIONS, Site};
use crate::ownership::{self, Commands};
use crate::{Archive, Store, Target};

pub const KEY_FILE: &str = "/key";

/// The words of each command with this name, and of the text after it.
fn commands<'a>(text: &'a str, name: &str) -> Vec<Vec<&'a str>> {
    let all = text.split("dqlite-node ").skip(1).map(|rest| rest.split(' ').collect::<Vec<_>>());
    all.filter(|words| words[0] == name).collect()
}

fn store(site: &Site, location: &str) -> anyhow::Result<Arc<dyn Store>> {
    // A start knows its location only as the store describes it.
    let location = if location == "store/" { LOCATIONS[0] } else { location };
    Ok(site.store(LOCATIONS.iter().position(|it| *it == location).context("an unknown location")?))
}

/// Runs all exports. Returns the positions that they have reached.
pub fn export(site: &Site, text: &str) -> anyhow::Result<Vec<Position>> {
    let run = |words: &Vec<&str>| {
        let (location, keys, timeline) = match words[1..] {
            ["--from", location, "--timeline", timeline, "DATABASE", "FILE", ..] => {
                (location, None, timeline)
            }
            [
                "--from",
                location,
                "--identity",
                KEY_FILE | "KEY_FILE",
                "--timeline",
                timeline,
                "DATABASE",
                ..,
            ] => (location, site.secret_key(), timeline),
            _ => bail!("an export does not run as printed: {text}"),
        };
        let archive = Archive::open(store(site, location)?, keys, Some(u64::from_str_radix(timeline, 16)?))?;
        let scratch = tempfile::tempdir()?;
        let mut files = crate::replica::DatabaseFiles::open(&scratch.path().join("files"))?;
        let mut replay = archive.replay(Target::Newest, None)?;
        while let Some(event) = replay.next_event(&files)? {
            files.apply(&event)?;
        }
        Ok(replay.moment().context("no copy")?.position)
    };
    commands(text, "export").iter().map(run).collect()
}

/// The timeline that the remedy confirms, if it does.
pub fn confirmed_by(remedy: &str) -> Option<u64> {
    u64::from_str_radix(commands(remedy, "confirm").first()?.get(2)?, 16).ok()
}

/// Runs the only `confirm` of a remedy. Returns what that prints.
pub fn confirm(site: &Site, remedy: &str) -> anyhow::Result<String> {
    let all = commands(remedy, "confirm");
    ensure!(all.len() == 1, "one confirm expected: {remedy}");
    let ["confirm", "--timeline", timeline, location, ..] = all[0][..] else {
        bail!("a confirm does not run as printed: {remedy}");
    };
    println!("confirm {timeline} {location}");
    let mut printed = Vec::new();
    let announce = |export| printed.push(Commands { location, identity: None }.export(export));
    ownership::confirm(&store(site, location)?, Some(u64::from_str_radix(timeline, 16)?), announce)?;
    Ok(printed.join(" "))
}
