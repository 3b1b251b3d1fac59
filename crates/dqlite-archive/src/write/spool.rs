//! Holds back the pages that commits change during a copy, until the copy ends.
//!
//! A node sends all pending commits before it continues a copy. If each had to be uploaded, the copy of a busy
//! cluster would never end. Only the last image of a page matters, so a page is uploaded at most twice, as long as
//! the spool file has space.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use dqlite_wire::follow::{FollowEvent, PageImages};

use crate::format::body::checksum;

#[derive(Default)]
struct SpooledDatabase {
    page_size: u32,
    /// The first known size of the database. Pages beyond it come from commits.
    page_count: Option<u32>,
    /// A bitmap of the pages received so far, keyed by the page number divided by 64.
    seen: HashMap<u32, u64>,
    /// The offset and the checksum of each image in the file.
    held: BTreeMap<u32, (u64, u64)>,
}

#[derive(Default)]
pub struct Spool {
    file: Option<File>,
    bytes: u64,
    bytes_max: u64,
    databases: BTreeMap<Vec<u8>, SpooledDatabase>,
    /// The database of the next pages.
    selected: Vec<u8>,
    /// The end of the copy, which follows the pages that are held back.
    end: Option<FollowEvent>,
    /// The `Database` event for the first remaining database was already returned.
    is_named: bool,
}

impl Spool {
    /// A spool that fills up to `bytes_max` of an empty file.
    pub fn new(file: File, bytes_max: u64) -> Self {
        Self { file: Some(file), bytes_max, ..Self::default() }
    }

    /// Handles the next event of a copy. The events returned here, followed by those of [`Self::poll_event`], form
    /// an equivalent copy.
    pub fn handle_event(&mut self, event: FollowEvent) -> Option<FollowEvent> {
        match &event {
            FollowEvent::Database { name, page_size, page_count } => {
                let database = self.databases.entry(name.clone()).or_default();
                database.page_size = *page_size;
                database.page_count = database.page_count.or(*page_count);
                if let Some(beyond) = page_count.and_then(|count| count.checked_add(1)) {
                    drop(database.held.split_off(&beyond));
                }
                self.selected.clone_from(name);
            }
            FollowEvent::Deleted { name } => drop(self.databases.remove(name)),
            FollowEvent::Pages(pages) => {
                let mut rest = PageImages { numbers: Vec::new(), images: Vec::new() };
                for (page, image) in pages.iter().filter(|(page, image)| !self.hold(*page, image)) {
                    rest.numbers.push(page);
                    rest.images.extend_from_slice(image);
                }
                return (!rest.numbers.is_empty()).then_some(FollowEvent::Pages(rest));
            }
            FollowEvent::CopyEnd { .. } => {
                self.databases.retain(|_, database| !database.held.is_empty());
                self.end = Some(event);
                return None;
            }
            FollowEvent::CopyBegin { .. }
            | FollowEvent::EntryEnd { .. }
            | FollowEvent::Heartbeat { .. }
            | FollowEvent::Abandoned => {}
        }
        Some(event)
    }

    /// Once the copy has ended: the pages that were held back, and then that end.
    pub fn poll_event(&mut self) -> anyhow::Result<Option<FollowEvent>> {
        let (Some(file), Some(mut first), Some(_)) = (&self.file, self.databases.first_entry(), &self.end)
        else {
            return Ok(self.end.take());
        };
        let page_size = first.get().page_size;
        if !std::mem::replace(&mut self.is_named, true) {
            return Ok(Some(FollowEvent::Database {
                name: first.key().clone(),
                page_size,
                page_count: None,
            }));
        }
        let Some((page, (offset, expected))) = first.get_mut().held.pop_first() else {
            first.remove();
            self.is_named = false;
            return self.poll_event();
        };
        let mut images = vec![0; page_size as usize];
        file.read_exact_at(&mut images, offset).context("cannot read a temporary file")?;
        ensure!(checksum(&images) == expected, "page {page} in a temporary file has the wrong checksum");
        Ok(Some(FollowEvent::Pages(PageImages { numbers: vec![page], images })))
    }

    /// Returns whether the image is held back. An older one is dropped in either case.
    fn hold(&mut self, page: u32, image: &[u8]) -> bool {
        let (Some(file), Some(database)) = (&self.file, self.databases.get_mut(&self.selected)) else {
            return false;
        };
        let seen = database.seen.entry(page / 64).or_default();
        let bit = 1 << (page % 64);
        let is_changed = *seen & bit != 0 || database.page_count.is_some_and(|count| page > count);
        *seen |= bit;
        let offset = database.held.remove(&page).map_or(self.bytes, |(offset, _)| offset);
        let end = offset + image.len() as u64;
        let is_held = is_changed && end <= self.bytes_max && file.write_all_at(image, offset).is_ok();
        if is_held {
            database.held.insert(page, (offset, checksum(image)));
            self.bytes = self.bytes.max(end);
        }
        is_held
    }
}
