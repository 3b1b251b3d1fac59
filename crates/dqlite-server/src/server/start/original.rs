//! Finds the directory that a node's directory was copied from. This changes nothing.

use std::path::{Path, PathBuf};

use dqlite_formats::cluster::ClusterIdentity;

use crate::archive::Location;
use crate::directory::Content;
use crate::server::identity::view_of;
use crate::server::restore_source;
use crate::settings::{Home, KEPT, LogEnd, Original, Settings};

/// If it has the same archive, the original is proven to be still there, or is on another machine.
pub struct FoundOriginal {
    pub record: Original,
    pub path: PathBuf,
    /// Its archive is the one that this start names.
    pub has_same_archive: bool,
    /// It is on another machine, or the operator has named it. So only the operator knows whether it still runs.
    pub is_elsewhere: bool,
}

/// The directory that starts.
struct Search<'a> {
    directory: &'a Path,
    own: &'a Home,
    /// The archive that the start names.
    archive: Option<&'a str>,
    /// An earlier start has recorded an original.
    has_record: bool,
}

/// The candidates are the directory in which the options were stored, and the original that they record.
pub fn find(directory: &Path, own: &Home, kept: &Settings, merged: &Settings) -> Option<FoundOriginal> {
    let archive = restore_source::archive(&merged.options);
    let search = Search { directory, own, archive, has_record: kept.original.is_some() };
    let is_other = |it: &Original| it.is_declared || it.home.differs_from(own);
    // A copy was copied back into its original.
    if kept.original.as_ref().is_some_and(|it| !is_other(it) && search.has_same_archive(it)) {
        return None;
    }
    let earlier = kept.original.clone().filter(is_other);
    // Before its first start, a copy has the log that its original had then.
    let source = kept.home.clone().filter(|home| home.differs_from(own)).map(|home| {
        let copied_at = LogEnd::of(directory);
        with_options(
            Original {
                home,
                archive: None,
                address: None,
                copied_at,
                is_successor: false,
                is_declared: false,
            },
            kept,
        )
    });
    let candidates = earlier.into_iter().chain(source);
    let found = candidates.clone().filter_map(|it| search.inspect(it)).min_by_key(|it| !it.has_same_archive);
    found.or_else(|| candidates.rev().find_map(|it| search.remember(it)))
}

impl Search<'_> {
    fn has_same_archive(&self, other: &Original) -> bool {
        other.archive.as_ref().zip(self.archive).is_some_and(|(theirs, ours)| Location::is_same(theirs, ours))
    }

    fn found(&self, record: Original, path: PathBuf) -> FoundOriginal {
        let is_elsewhere = record.is_declared || record.home.machine_apart_from(self.own).is_some();
        FoundOriginal { has_same_archive: self.has_same_archive(&record), is_elsewhere, record, path }
    }

    /// The candidate as it is now, or its successor.
    fn inspect(&self, known: Original) -> Option<FoundOriginal> {
        let is_in_sight = || known.home.differs_from(self.own) && known.home.find().is_some();
        if known.home.machine_apart_from(self.own).is_some() || (known.is_declared && !is_in_sight()) {
            let path = known.home.path()?.to_owned();
            return Some(self.found(known, path));
        }
        if known.home.is_gone() {
            return self.successor(known);
        }
        let path = known.home.find()?.to_owned();
        // The copy's log may have grown before its first start, by a recovery.
        let their_end = if known.is_successor { None } else { LogEnd::of(&path) };
        let known = Original { copied_at: known.copied_at.into_iter().chain(their_end).min(), ..known };
        // Another user's options cannot be read.
        let record = match Settings::read(&path.join(KEPT), false) {
            Ok(theirs) => with_options(known, &theirs),
            Err(_) => known,
        };
        Some(self.found(record, path))
    }

    /// A node that has run at the original's path since, as after a restore, has succeeded it.
    fn successor(&self, known: Original) -> Option<FoundOriginal> {
        let path = known.home.path()?.to_owned();
        let home = Home::of(&path).filter(|it| it.differs_from(self.own) && !it.is_gone())?;
        // A copy that has run beside its original may be a trial, and the original only unmounted.
        if !self.has_record && has_founded_other_cluster(&path, self.directory) {
            return None;
        }
        let known = Original { home, is_successor: true, ..known };
        let record = match Settings::read(&path.join(KEPT), false) {
            Ok(theirs) => {
                let has_run_there = !theirs.home.as_ref()?.differs_from(&known.home);
                let is_our_copy = theirs.original.as_ref().is_some_and(|it| !it.home.differs_from(self.own));
                (has_run_there && !is_our_copy).then(|| with_options(known, &theirs))?
            }
            Err(_) => known,
        };
        Some(self.found(record, path))
    }

    /// One that is missing may only be unmounted. So it is forgotten only by a start that takes its archive over.
    fn remember(&self, record: Original) -> Option<FoundOriginal> {
        let path = record.home.path().filter(|it| Some(*it) != self.own.path())?.to_owned();
        let keeps_archive = record.archive.is_some() && !self.has_same_archive(&record);
        keeps_archive.then(|| self.found(record, path))
    }
}

fn with_options(known: Original, of: &Settings) -> Original {
    let archive = restore_source::archive(&of.options).map(str::to_owned);
    Original { archive, address: of.address.clone(), ..known }
}

/// Whether the node at `path` began empty, as after a stray start, and not in the cluster of `directory`. The archive's
/// claims decide between two such clusters.
fn has_founded_other_cluster(path: &Path, directory: &Path) -> bool {
    let identity =
        |path| -> Option<ClusterIdentity> { view_of(path, &Content::of(path).ok()?, &[])?.view.identity };
    identity(path).zip(identity(directory)).is_some_and(|(theirs, ours)| theirs.was_founded_apart_from(&ours))
}
