//! Replays an archive to the entry at which the replicas were compared, as a restore would, and compares it with them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use dqlite::admin::digest::file_digest;
use dqlite_archive::{Archive, Place, Target};
use dqlite_protocol::Position;
use dqlite_protocol::verify::Finding;
use dqlite_replica::DatabaseFiles;

use super::compare::{Comparison, difference};
use crate::sources::archive::Access;
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;

/// Time between two looks at an archive that has not reached the entry.
const POLL: Duration = Duration::from_millis(500);

const ACTION: &str = "take a backup, archive to a new location, and verify that with --from";

pub struct Source<'a> {
    pub location: &'a Path,
    pub access: &'a Access,
    pub timeline: u64,
    /// How long the archive may stand still before the entry.
    pub patience: Duration,
}

struct Replayed {
    damage: Vec<String>,
    /// `None` if the damage has ended the replay.
    digests: Option<BTreeMap<Vec<u8>, u64>>,
}

impl Source<'_> {
    /// Returns the findings. An error means that the archive could not be checked.
    pub fn compare(&self, expected: &Comparison, progress: &Progress) -> anyhow::Result<Vec<Finding>> {
        progress.stage("waiting for the archive", None);
        let (archive, end) = self.wait_for(expected.changed)?;
        let wanted = Position::new(self.timeline, expected.term, expected.index);
        let position = end.filter(|end| end.index < wanted.index).unwrap_or(wanted);
        let scratch = tempfile::Builder::new().prefix("dqlite-verify.").tempdir()?;
        let (directory, progress) = (scratch.path().join("databases"), progress.clone());
        let Replayed { damage, digests } =
            until_signal(move || read(&archive, position, &directory, &progress))?;

        let finding =
            |database: &[u8], text| Finding { database: database.to_vec(), text, action: ACTION.to_owned() };
        let mut findings: Vec<Finding> = damage.into_iter().map(|text| finding(b"", text)).collect();
        let Some(digests) = digests else { return Ok(findings) };
        for name in digests.keys().chain(expected.accepted.keys()).collect::<BTreeSet<_>>() {
            let own = digests.get(name).copied();
            if expected.accepted.get(name).is_some_and(|it| it.is_empty() || it.contains(&own)) {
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
            findings.push(finding(name, difference(own, "the nodes", expected.index)));
        }
        Ok(findings)
    }

    /// Damage counts only at a second look: records that expire while their headers are read seem to be missing.
    fn open(&self) -> anyhow::Result<Archive> {
        let archive = self.access.open(self.location)?;
        let is_whole = archive.timelines().iter().all(|timeline| timeline.damage().is_empty());
        if is_whole { Ok(archive) } else { self.access.open(self.location) }
    }

    /// Opens the archive once it has this entry or stands still. Returns it with its last position.
    fn wait_for(&self, index: u64) -> anyhow::Result<(Archive, Option<Position>)> {
        let (mut reached, mut advanced) = (None, Instant::now());
        loop {
            let archive = self.open()?;
            let own = archive.timelines().iter().find(|it| it.id() == self.timeline).with_context(|| {
                format!("{} has nothing of this cluster, {:016x}", self.location.display(), self.timeline)
            })?;
            let end = own.spans().last().map(|span| span.end().position);
            if end != reached {
                (reached, advanced) = (end, Instant::now());
            }
            if end.is_some_and(|end| end.index >= index) || advanced.elapsed() >= self.patience {
                return Ok((archive, end));
            }
            dqlite_wire::pause(POLL);
        }
    }
}

fn read(
    archive: &Archive,
    position: Position,
    directory: &Path,
    progress: &Progress,
) -> anyhow::Result<Replayed> {
    let mut files = DatabaseFiles::open(directory)
        .with_context(|| format!("{}: cannot write there", directory.display()))?;
    replay(archive, position, &mut files, progress).or_else(|error| {
        // This tells damage from a store that is down, a missing key or a full disk here.
        progress.stage("looking for damage", None);
        let damage = archive.verify(&mut files, |_| {})?;
        if damage.is_empty() { Err(error) } else { Ok(Replayed { damage, digests: None }) }
    })
}

fn replay(
    archive: &Archive,
    position: Position,
    files: &mut DatabaseFiles,
    progress: &Progress,
) -> anyhow::Result<Replayed> {
    let (mut replay, mut shown) = (archive.replay(Target::At(Place::Position(position)), None)?, 0);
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
    let own = archive.timelines().iter().filter(|timeline| timeline.id() == position.history);
    let damage = own.flat_map(|timeline| timeline.damage()).chain(replay.bypassed()).map(ToString::to_string);
    Ok(Replayed { damage: Vec::from_iter(damage.collect::<BTreeSet<_>>()), digests: Some(digests) })
}
