//! Finds missing objects by listing them, with about one request for 1,000. It does not read their content.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::Damage;
use crate::format::header::{RecordHeader, UploadId};
use crate::log::{FOLDER_RECORDS, Log, MISSING};

/// The listings of one check. It knows nothing of records that are written after it was made.
pub struct Inventory<'a> {
    log: &'a Log,
    uploads: Vec<UploadId>,
    folders: BTreeMap<u64, Vec<u64>>,
    requests: u32,
}

impl<'a> Inventory<'a> {
    pub fn new(log: &'a Log) -> anyhow::Result<Self> {
        Ok(Self { log, uploads: log.uploads()?, folders: BTreeMap::new(), requests: 1 })
    }

    /// Adds uploads that must exist. No listing shows one that has lost all its parts.
    pub fn expect(&mut self, uploads: &[UploadId]) {
        self.uploads.extend(uploads);
        self.uploads.sort_unstable();
        self.uploads.dedup();
    }

    pub fn uploads(&self) -> &[UploadId] {
        &self.uploads
    }

    pub fn requests(&self) -> u32 {
        self.requests
    }

    /// The first object that a replay from the base of `last` up to `last` would miss.
    pub fn find_hole(&mut self, last: &RecordHeader) -> anyhow::Result<Option<Damage>> {
        self.check(last).err().map(anyhow::Error::downcast).transpose()
    }

    fn check(&mut self, last: &RecordHeader) -> anyhow::Result<()> {
        let numbers = last.base.replay_from..=last.number;
        self.check_parts(last.base.number)?;
        for number in numbers.clone() {
            if !self.has_record(number)? {
                return Err(self.log.error(&self.log.record_name(number), MISSING));
            }
        }
        let begun = self.uploads.iter().map(|upload| upload.begun);
        let large: Vec<u64> = begun.filter(|it| numbers.contains(it) && *it != last.base.number).collect();
        large.into_iter().try_for_each(|number| self.check_parts(number))
    }

    fn has_record(&mut self, number: u64) -> anyhow::Result<bool> {
        let first = number - number % FOLDER_RECORDS;
        let numbers = match self.folders.entry(first) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                self.requests += 1;
                unknown.insert(self.log.numbers_in(first)?)
            }
        };
        Ok(numbers.binary_search(&number).is_ok())
    }

    fn check_parts(&mut self, number: u64) -> anyhow::Result<()> {
        self.requests += 1;
        let header = self.log.header(number)?;
        if header.parts == 0 {
            return Ok(());
        }
        self.requests += 1;
        let found = self.log.parts_of(header.upload_id())?;
        match (0..header.parts).find(|index| !found.contains(index)) {
            Some(index) => Err(self.log.error(&self.log.part_name(header.upload_id(), index), MISSING)),
            None => Ok(()),
        }
    }
}
