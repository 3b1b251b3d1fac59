//! Replays an archive to the entry at which the replicas were compared, as a restore would, and compares it with them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use dqlite::admin::digest::file_digest;
use dqlite_archive::replica::DatabaseFiles;
use dqlite_archive::{Archive, DamagedReplay, Place, Target, Timeline};
use dqlite_formats::protocol::Position;
use dqlite_formats::protocol::verify::Finding;

use super::compare::{Comparison, difference};
use super::owner::{OwnerCheck, end_of};
use crate::sources::archive::Access;
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;

/// The polling interval while the archive has not reached the entry.
const POLL: Duration = Duration::from_millis(500);

const ACTION: &str = "take a backup, archive to a new location, and verify that with --from";
const DAMAGE_ACTION: &str = "a running archiver now makes a new base: then run this verification again";

pub struct Source<'a> {
    pub location: &'a Path,
    pub access: &'a Access,
    /// Its `patience` also limits how long the archive may make no progress towards the entry.
    pub owner: OwnerCheck<'a>,
}

struct Replayed {
    damage: Vec<String>,
    /// `None` if the damage has ended the replay.
    digests: Option<BTreeMap<Vec<u8>, u64>>,
}

impl Source<'_> {
    /// Compares the archive's content with the replicas. Returns the findings, or `None` if no timeline belongs to this
    /// cluster. An error means that the content could not be checked. Sets `dispute` if a default restore might choose
    /// another cluster.
    pub fn compare(
        &self,
        expected: &Comparison,
        dispute: &mut Option<Finding>,
        progress: &Progress,
    ) -> anyhow::Result<Option<Vec<Finding>>> {
        progress.stage("waiting for the archive", None);
        let mut archive = self.open()?;
        if self.owner.awaits_timeline(&archive)? {
            if restores_same_content(archive, expected, progress)? {
                return Ok(Some(Vec::new()));
            }
            archive = self.wait_for_timeline()?;
        }
        let own = self.owner.own_timeline(&archive)?;
        if own.is_none() || !self.access.has_timeline() {
            *dispute = self.owner.finding(&archive, own)?;
        }
        let Some(own) = own else { return Ok(None) };
        let (archive, end) = self.wait_for(archive, own, expected.changed)?;
        self.compare_content(archive, end, expected, progress).map(Some)
    }

    fn compare_content(
        &self,
        archive: Archive,
        end: Option<Position>,
        expected: &Comparison,
        progress: &Progress,
    ) -> anyhow::Result<Vec<Finding>> {
        let wanted = Position::new(self.owner.history, expected.term, expected.index);
        let position = end.filter(|end| end.index < wanted.index).unwrap_or(wanted);
        let Replayed { damage, digests } =
            read_in_scratch(archive, Target::At(Place::Position(position)), progress)?;

        let finding = |database: &[u8], text, action: &str| Finding {
            database: database.to_vec(),
            text,
            action: action.to_owned(),
        };
        let mut findings: Vec<Finding> =
            damage.into_iter().map(|text| finding(b"", text, DAMAGE_ACTION)).collect();
        let Some(digests) = digests else { return Ok(findings) };
        for name in digests.keys().chain(expected.accepted.keys()).collect::<BTreeSet<_>>() {
            let own = digests.get(name).copied();
            if is_accepted(expected, name, own) {
                continue;
            }
            if position.index < expected.changed {
                ensure!(
                    !findings.is_empty(),
                    "it ends at entry {}, before {}: see the archiver's log, or wait longer with --timeout",
                    position.index,
                    expected.changed
                );
                break;
            }
            findings.push(finding(name, difference(own, "the nodes", expected.index), ACTION));
        }
        Ok(findings)
    }

    /// Opens the archive, and retries once if it looks damaged: records that expire while their headers are read seem
    /// to be missing.
    fn open(&self) -> anyhow::Result<Archive> {
        let archive = self.access.open(self.location)?;
        let is_whole = archive.timelines().iter().all(|timeline| timeline.damage().is_empty());
        if is_whole { Ok(archive) } else { self.access.open(self.location) }
    }

    fn wait_for_timeline(&self) -> anyhow::Result<Archive> {
        let begun = Instant::now();
        loop {
            let archive = self.open()?;
            if begun.elapsed() >= self.owner.patience || !self.owner.awaits_timeline(&archive)? {
                return Ok(archive);
            }
            dqlite_wire::pause(POLL);
        }
    }

    /// Polls the archive until the timeline reaches entry `index` or stops advancing. Returns the archive restricted to
    /// that timeline, and its last position.
    fn wait_for(
        &self,
        mut archive: Archive,
        timeline: u64,
        index: u64,
    ) -> anyhow::Result<(Archive, Option<Position>)> {
        let mut reached = None;
        let mut advanced = Instant::now();
        loop {
            archive = archive.only(timeline);
            let end = archive.timelines().first().and_then(end_of);
            if end != reached {
                reached = end;
                advanced = Instant::now();
            }
            if end.is_some_and(|end| end.index >= index) || advanced.elapsed() >= self.owner.patience {
                return Ok((archive, end));
            }
            dqlite_wire::pause(POLL);
            archive = self.open()?;
        }
    }
}

/// Whether a default restore produces the same content as the replicas have.
fn restores_same_content(
    archive: Archive,
    expected: &Comparison,
    progress: &Progress,
) -> anyhow::Result<bool> {
    let Replayed { damage, digests } = read_in_scratch(archive, Target::Newest, progress)?;
    let digests = match digests {
        Some(digests) if damage.is_empty() => digests,
        _ => bail!(damage.join("; ")),
    };
    Ok(digests
        .keys()
        .chain(expected.accepted.keys())
        .all(|name| is_accepted(expected, name, digests.get(name).copied())))
}

fn is_accepted(expected: &Comparison, name: &[u8], digest: Option<u64>) -> bool {
    expected.accepted.get(name).is_some_and(|it| it.is_empty() || it.contains(&digest))
}

fn read_in_scratch(archive: Archive, target: Target, progress: &Progress) -> anyhow::Result<Replayed> {
    let scratch = tempfile::Builder::new().prefix("dqlite-verify.").tempdir()?;
    let directory = scratch.path().join("databases");
    let progress = progress.clone();
    until_signal(move || read(&archive, target, &directory, &progress))
}

fn read(
    archive: &Archive,
    target: Target,
    directory: &Path,
    progress: &Progress,
) -> anyhow::Result<Replayed> {
    let mut files = DatabaseFiles::open(directory)
        .with_context(|| format!("{}: cannot write there", directory.display()))?;
    replay(archive, target, &mut files, progress).or_else(|error| {
        // Distinguish damage from an unavailable store, a missing key or a full local disk.
        let met = error.downcast_ref::<DamagedReplay>().map(ToString::to_string);
        let damage = Vec::from_iter(met.or_else(|| damaged_end(archive)));
        if damage.is_empty() { Err(error) } else { Ok(Replayed { damage, digests: None }) }
    })
}

fn replay(
    archive: &Archive,
    target: Target,
    files: &mut DatabaseFiles,
    progress: &Progress,
) -> anyhow::Result<Replayed> {
    let mut replay = archive.replay(target, None)?;
    let mut shown = 0;
    progress.stage("replaying", Some(replay.progress().1));
    while let Some(event) = replay.next_event(files)? {
        files.apply(&event)?;
        let done = replay.progress().0.max(shown);
        progress.add(done - std::mem::replace(&mut shown, done));
    }
    progress.stage("comparing", None);
    files.verify()?;
    let mut digests = BTreeMap::new();
    for (name, path) in files.paths() {
        digests.extend(file_digest(&File::open(path)?)?.map(|digest| (name.to_vec(), digest)));
    }
    // No repair removes older damage, so as a finding it would keep the cluster degraded until it expires.
    for older in archive.timelines().iter().filter(|it| it.damaged_end().is_none()).flat_map(Timeline::damage)
    {
        progress.note(format_args!(
            "warning: {older}; for what can be restored, run dqlite-node history --verify"
        ));
    }
    let damage = damaged_end(archive).into_iter().chain(replay.bypassed().iter().map(ToString::to_string));
    Ok(Replayed { damage: Vec::from_iter(damage.collect::<BTreeSet<_>>()), digests: Some(digests) })
}

fn damaged_end(archive: &Archive) -> Option<String> {
    archive.timelines().iter().find_map(Timeline::damaged_end).map(ToString::to_string)
}
