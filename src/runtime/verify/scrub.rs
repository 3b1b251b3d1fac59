//! Scrub: a node reads its pages, log and snapshots back. It changes no file itself: to replace a damaged snapshot it has
//! the node write new ones, until the damaged one is too old to be kept.

use std::io;
use std::sync::{Arc, Weak};

use super::Pace;
use super::link::{LoopLink, SNAPSHOTS_KEPT};
use super::paced_disk::PacedDisk;
use crate::base::{Index, PageNo};
use crate::codec::client::verify::{Finding, TaskState};
use crate::disk::{Disk, RealDisk};
use crate::format::names::{self, FileName, SnapshotName};
use crate::node::DamageEvent;
use crate::pages::{DamagedPage, Database, PageDamage, PageScrub, View};
use crate::storage::entries::scrub_log;
use crate::storage::page_file::PageFile;
use crate::storage::snapshots::{SnapshotScrub, complete_snapshots};

/// Pages that are checked with one pin.
const PAGES_PER_PIN: u32 = 64;

const FOR_REPAIRED: &str = "the node has repaired it: test this machine's memory and disk, and verify again";
const FOR_MEMORY: &str =
    "no intact copy was found: back up the other databases, test the memory, and restart the node";
const FOR_DISK: &str = "take a backup, check this machine's disk, and replace the node";
const FOR_REPLACED: &str = "a new snapshot has replaced it: check this machine's disk, and verify again";

/// What a scrub reads.
pub struct ScrubJob {
    pub directory: RealDisk,
    pub page_file: Option<Arc<PageFile>>,
    /// The index and checksum of the snapshot that the node started from, if its files have no checksum.
    pub loaded: Option<(Index, u32)>,
    pub link: LoopLink,
    pub start_files: super::StartFiles,
}

impl ScrubJob {
    pub fn run(&self, pace: &Pace) -> TaskState {
        let disk = PacedDisk::new(self.directory.clone(), pace);
        let mut scrub = Scrub { job: self, pace, disk, pages: PageScrub::default(), unchecked: Vec::new() };
        match scrub.run() {
            Ok(findings) => TaskState::Scrubbed { findings, unchecked: scrub.unchecked },
            Err(error) => TaskState::Failed(error.to_string()),
        }
    }
}

struct Scrub<'a> {
    job: &'a ScrubJob,
    pace: &'a Pace,
    disk: PacedDisk<'a>,
    pages: PageScrub,
    unchecked: Vec<String>,
}

impl Scrub<'_> {
    fn run(&mut self) -> io::Result<Vec<Finding>> {
        let state = self.job.link.wait_until(self.pace, |it| !it.is_repairing)?;
        let mut files = self.disk.list()?;
        files.retain(|(name, _)| FileName::parse(name) != FileName::Other);
        self.pace
            .set_total(files.iter().map(|(_, size)| *size).fold(state.database_bytes, u64::saturating_add));
        let log = scrub_log(&mut self.disk, state.oldest, state.snapshot, state.durable);
        let log = log.map_err(|unread| io::Error::other(unread.text))?;
        self.disk.check_conclusive()?;
        let mut findings = Vec::new();
        for database in &state.databases {
            findings.extend(self.check_database(database)?);
        }
        let snapshots = self.check_snapshots()?;
        // A snapshot of damaged pages would take the place of files that may still be right.
        let is_intact = self.job.link.state(self.pace)?.damaged.is_empty();
        let is_replaced = is_intact && !snapshots.is_empty() && self.replace_snapshots()?;
        let of_file = |text, action: &str| Finding { database: Vec::new(), text, action: action.to_owned() };
        let action = if is_replaced { FOR_REPLACED } else { FOR_DISK };
        findings.extend(snapshots.into_iter().map(|text| of_file(text, action)));
        findings.extend(log.into_iter().map(|text| of_file(text, FOR_DISK)));
        findings.extend(self.job.start_files.check(&mut self.job.directory.clone())?);
        Ok(findings)
    }

    /// Checks a database's pages. On damage, asks the node to quarantine it immediately, and waits for the
    /// first attempt to repair it.
    fn check_database(&mut self, database: &Weak<Database>) -> io::Result<Option<Finding>> {
        let Some(name) = database.upgrade().map(|it| it.name().to_vec()) else { return Ok(None) };
        let link = &self.job.link;
        let mut worst = None;
        let mut count = 0_u64;
        check_pages(database, &mut self.pages, self.pace, |page, damage| {
            if worst.as_ref().is_none_or(|(_, known)| damage == PageDamage::Memory && *known != damage) {
                link.report(DamageEvent::Found(name.clone(), damage.clone()));
                worst = Some((page.no.0, damage));
            }
            count += 1;
        })?;
        let Some((no, damage)) = worst else { return Ok(None) };
        let (text, action) = match damage {
            PageDamage::Memory => (format!("page {no} has changed in memory"), FOR_MEMORY),
            PageDamage::File(error) => (error.0, FOR_DISK),
        };
        let text = if count > 1 { format!("{text} ({count} damaged pages in all)") } else { text };
        let remains = link.wait_until(self.pace, |it| !it.is_repairing)?.damaged.contains(&name);
        Ok(Some(Finding {
            database: name,
            text,
            action: if remains { action } else { FOR_REPAIRED }.to_owned(),
        }))
    }

    /// The damage of all snapshots. A finding counts only if a second check confirms it: the node may have
    /// been deleting the file, or writing the header of the page file.
    fn check_snapshots(&mut self) -> io::Result<Vec<String>> {
        self.unchecked.clear();
        let mut damage = Vec::from_iter(self.missing_snapshot()?.and(self.missing_snapshot()?));
        for name in complete_snapshots(&self.disk.list()?) {
            if self.check_snapshot(name)?.is_some() {
                damage.extend(self.check_snapshot(name)?);
            }
        }
        Ok(damage)
    }

    fn missing_snapshot(&mut self) -> io::Result<Option<String>> {
        let index = self.job.link.state(self.pace)?.snapshot;
        let newest = complete_snapshots(&self.disk.list()?).iter().map(|name| name.index).max();
        Ok((newest.unwrap_or_default() < index).then(|| format!("the snapshot at entry {index} is missing")))
    }

    /// The damage of a snapshot, unless it has been deleted.
    fn check_snapshot(&mut self, name: SnapshotName) -> io::Result<Option<String>> {
        let listing = self.disk.list()?;
        let file = names::snapshot_name(name);
        let size = listing.iter().find(|(other, _)| *other == file).map(|(_, size)| *size);
        let Some(size) = size else { return Ok(None) };
        if !complete_snapshots(&listing).contains(&name) {
            return Ok(None);
        }
        let loaded = self.job.loaded.filter(|(index, _)| *index == name.index).map(|(_, checksum)| checksum);
        let page_file = self.job.page_file.as_deref();
        let pace = &|| self.pace.advance(0);
        match (SnapshotScrub { page_file, pages: &mut self.pages, pace }).check(
            &mut self.disk,
            (name, size),
            loaded,
        ) {
            Ok(has_checksum) => {
                if !has_checksum {
                    self.unchecked.push(format!("{file} was written without a checksum"));
                }
                Ok(None)
            }
            Err(error) => self.disk.check_conclusive().map(|()| Some(format!("{file} is damaged: {error}"))),
        }
    }

    /// Returns whether only sound snapshots are left.
    fn replace_snapshots(&mut self) -> io::Result<bool> {
        for _ in 0..SNAPSHOTS_KEPT {
            self.job.link.take_snapshot(self.pace)?;
            if self.check_snapshots()?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Checks the pages that the database has now, each in the version that is committed when its turn comes.
pub(super) fn check_pages(
    database: &Weak<Database>,
    pages: &mut PageScrub,
    pace: &Pace,
    mut found: impl FnMut(DamagedPage, PageDamage),
) -> io::Result<()> {
    let pin = || database.upgrade().map(|database| database.pin(View::Committed));
    for start in (1..=pin().map_or(0, |version| version.n_pages())).step_by(PAGES_PER_PIN as usize) {
        let Some(version) = pin() else { break };
        let numbers = start..start.saturating_add(PAGES_PER_PIN).min(version.n_pages().saturating_add(1));
        let bytes = numbers.len() as u64 * u64::from(version.page_size());
        version.prefetch(numbers.clone());
        for no in numbers.map(PageNo) {
            if let Err(damage) = pages.check_page(&version, no)
                && let Some(page) = version.damaged_page(no)
            {
                found(page, damage);
            }
        }
        drop(version);
        pace.advance(bytes)?;
    }
    Ok(())
}
