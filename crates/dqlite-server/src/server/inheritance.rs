//! Which stored options a start inherits. A copy of a directory must not act on the original's archive or cluster.

use std::path::Path;

use anyhow::ensure;
use dqlite_settings::ARCHIVE;

use crate::settings::addresses::NO_ADDRESS;
use crate::settings::{Home, Settings};

const OFF: &str = "off";

/// Corrects the merged `settings` of a directory that is or was embedded, and records the directory in them.
pub fn apply(
    settings: &mut Settings,
    given: &Settings,
    kept: &Settings,
    directory: &Path,
) -> anyhow::Result<()> {
    settings.home = Home::of(directory);
    let is_copy = kept.home.zip(settings.home).is_some_and(|(then, now)| then.differs_from(now));
    if is_copy {
        check_copy(settings, given, directory)?;
    }
    let is_off = given.address.as_deref().is_some_and(|it| [OFF, NO_ADDRESS].contains(&it));
    if is_off {
        (settings.address, settings.tls) = (Some(NO_ADDRESS.to_owned()), given.tls.clone());
    }
    if is_off || (is_copy && settings.address != kept.address) {
        (settings.join, settings.bind) = (given.join.clone(), given.bind.clone());
    }
    [&mut settings.peers, &mut settings.join].into_iter().filter(|list| **list == [OFF]).for_each(Vec::clear);
    Ok(())
}

fn check_copy(settings: &Settings, given: &Settings, directory: &Path) -> anyhow::Result<()> {
    let archive =
        settings.options.text(&ARCHIVE).filter(|it| *it != OFF && given.options.text(&ARCHIVE).is_none());
    let address = settings.address.as_deref().filter(|it| *it != NO_ADDRESS && given.address.is_none());
    let inherited = [("archive", archive), ("address", address)];
    let list = |other: Option<&str>| {
        let items = inherited
            .iter()
            .filter_map(|(name, value)| Some(format!("{name}={:?}", other.unwrap_or((*value)?))));
        items.collect::<Vec<_>>().join(" and ")
    };
    let place = directory.display();
    let is_member = crate::directory::known_addresses(directory).len() > 1;
    let first = if is_member { format!("run `dqlite-node recover {place}`, then ") } else { String::new() };
    ensure!(
        archive.or(address).is_none(),
        "{place} is a copy, and would act for its original. For an independent copy, {first}start it with {}. If it \
         replaces the original, start it with {}",
        list(Some(OFF)),
        list(None)
    );
    Ok(())
}
