//! The names of an archive's objects, and the records of one timeline.
//!
//! Records have consecutive numbers, and each is created only if its number is free. So writers need no election: of two
//! that append after the same record, one fails. A folder has 1,000 records, so two lists find the newest.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use anyhow::anyhow;

use crate::Store;
use crate::decisions::resume::ArchiverFault;
use crate::format::body::{self, Decrypt, OBJECT_BYTES_MAX};
use crate::format::header::{RecordHeader, UploadId, check_part_header, part_header};
use crate::format::{Flaw, Moment};
use crate::store::Unconditional;

/// An empty object that distinguishes an archive from other directories.
pub const MARKER: &str = "dqlite-archive";

pub const FOLDER_RECORDS: u64 = 1000;

/// Only this many of the newest clock steps are read: each takes two requests.
const CLOCK_STEPS_MAX: usize = 1000;

pub const MISSING: Flaw = Flaw::Damaged("it is missing");

/// An object that is missing, corrupt, or not what its name says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub object: String,
    pub reason: &'static str,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.reason)
    }
}

impl std::error::Error for Damage {}

/// Whether an archiver has used the store.
pub fn is_archive(store: &dyn Store) -> anyhow::Result<bool> {
    Ok(store.list("")?.iter().any(|name| name == MARKER) || !timelines(store)?.is_empty())
}

/// Marks the store as an archive, and checks that it refuses to overwrite.
pub fn mark(store: &dyn Store) -> Result<(), ArchiverFault> {
    let create = || match store.create(MARKER, &[]) {
        Err(error) if error.is::<Unconditional>() => Err(ArchiverFault::NoFence(error)),
        created => Ok(created?),
    };
    if create()? && create()? {
        return Err(ArchiverFault::NoFence(anyhow!(
            "{}: expected a store with conditional writes (If-None-Match), found one that overwrites",
            store.describe("")
        )));
    }
    Ok(())
}

/// The timelines that have a folder.
pub fn timelines(store: &dyn Store) -> anyhow::Result<Vec<u64>> {
    Ok(store.list("")?.iter().filter_map(|name| parse_timeline(name)).collect())
}

pub fn parse_timeline(name: &str) -> Option<u64> {
    u64::from_str_radix(name, 16).ok().filter(|id| format!("{id:016x}") == name)
}

/// The objects of one timeline.
#[derive(Clone)]
pub struct Log {
    pub store: Arc<dyn Store>,
    pub timeline: u64,
}

impl Log {
    pub fn record_name(&self, number: u64) -> String {
        format!("{:016x}/log/{:09}/{:03}", self.timeline, number / FOLDER_RECORDS, number % FOLDER_RECORDS)
    }

    pub fn part_name(&self, upload: UploadId, index: u64) -> String {
        format!("{}/{index:06}", self.upload_folder(upload))
    }

    fn upload_folder(&self, upload: UploadId) -> String {
        format!("{:016x}/parts/{:012}-{:016x}", self.timeline, upload.begun, upload.random)
    }

    /// The error for an object: a [`Damage`], unless the object is intact.
    pub fn error(&self, name: &str, flaw: Flaw) -> anyhow::Error {
        let object = self.store.describe(name);
        match flaw {
            Flaw::Damaged(reason) => Damage { object, reason }.into(),
            Flaw::Unreadable(reason) => anyhow!("{object}: {reason}"),
        }
    }

    pub fn header(&self, number: u64) -> anyhow::Result<RecordHeader> {
        self.decode(&self.record_name(number), RecordHeader::BYTES, |object| self.header_of(number, object))
    }

    /// Like [`Self::header`], but `None` if it is missing or damaged.
    pub fn intact_header(&self, number: u64) -> anyhow::Result<Option<RecordHeader>> {
        match self.header(number) {
            Err(error) if error.is::<Damage>() => Ok(None),
            header => header.map(Some),
        }
    }

    /// Like [`Self::header`], but checks the whole object, and also returns its length.
    pub fn check_record(&self, number: u64) -> anyhow::Result<(RecordHeader, usize)> {
        self.decode(&self.record_name(number), OBJECT_BYTES_MAX, |object| {
            self.header_of(number, object)
                .and_then(|header| body::check(object).map(|_| (header, object.len())))
        })
    }

    /// Checks a whole part, and returns its length.
    pub fn check_part(&self, upload: UploadId, index: u64) -> anyhow::Result<usize> {
        self.decode(&self.part_name(upload, index), OBJECT_BYTES_MAX, |object| {
            check_part_header(object, &part_header(self.timeline, upload, index))?;
            body::check(object).map(|_| object.len())
        })
    }

    pub fn has_record(&self, number: u64) -> anyhow::Result<bool> {
        Ok(self.store.read(&self.record_name(number), 1)?.is_some())
    }

    /// Records that entries after this base may be encrypted for other keys than the base. Their headers do not
    /// show that.
    pub fn mark_mixed_keys(&self, base: u64) -> anyhow::Result<()> {
        self.store.create(&self.mixed_keys_name(base), &[]).map(drop)
    }

    pub fn has_mixed_keys(&self, base: u64) -> anyhow::Result<bool> {
        Ok(self.store.read(&self.mixed_keys_name(base), OBJECT_BYTES_MAX)?.is_some())
    }

    fn mixed_keys_name(&self, base: u64) -> String {
        format!("{:016x}/keys/{base:012}", self.timeline)
    }

    /// The header and the payload of a record.
    pub fn record(&self, number: u64, keys: Option<&dyn Decrypt>) -> anyhow::Result<(RecordHeader, Vec<u8>)> {
        self.decode(&self.record_name(number), OBJECT_BYTES_MAX, |object| {
            Ok((self.header_of(number, object)?, body::open(object, RecordHeader::BYTES, keys)?))
        })
    }

    /// The stored length and the payload of a part.
    pub fn part(
        &self,
        upload: UploadId,
        index: u64,
        keys: Option<&dyn Decrypt>,
    ) -> anyhow::Result<(usize, Vec<u8>)> {
        let header = part_header(self.timeline, upload, index);
        self.decode(&self.part_name(upload, index), OBJECT_BYTES_MAX, |object| {
            check_part_header(object, &header)?;
            Ok((object.len(), body::open(object, header.len(), keys)?))
        })
    }

    /// The highest number of a record below `limit`.
    pub fn newest_below(&self, limit: u64) -> anyhow::Result<Option<u64>> {
        for folder in self.folders()?.into_iter().rev().filter(|first| *first < limit) {
            if let Some(number) = self.numbers_in(folder)?.into_iter().filter(|it| *it < limit).max() {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// The newest header from `number` down to `floor` that can be read. The damage on the way is added to `damage`.
    pub fn newest_header(
        &self,
        mut number: u64,
        floor: u64,
        damage: &mut Vec<Damage>,
    ) -> anyhow::Result<Option<RecordHeader>> {
        loop {
            match self.header(number) {
                Ok(header) => return Ok(Some(header)),
                Err(error) => damage.push(error.downcast()?),
            }
            let Some(below) = self.newest_below(number)?.filter(|below| *below >= floor) else {
                return Ok(None);
            };
            number = below;
        }
    }

    /// The newest readable header below `limit`.
    pub fn header_below(&self, limit: u64) -> anyhow::Result<Option<RecordHeader>> {
        limit.checked_sub(1).map_or(Ok(None), |number| self.newest_header(number, 0, &mut Vec::new()))
    }

    /// Like [`Self::header_below`], but it skips bases that only repeat the state before them.
    pub fn commits_below(&self, mut limit: u64) -> anyhow::Result<Option<RecordHeader>> {
        loop {
            match self.header_below(limit)? {
                Some(header) if header.repeats_state() => limit = header.number,
                found => return Ok(found),
            }
        }
    }

    /// The first record below `limit` with a commit that a cluster lacks. `has` returns whether the cluster has all
    /// commits of a record.
    pub fn first_with_missing_commit(
        &self,
        limit: u64,
        has: impl Fn(&RecordHeader) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Option<u64>> {
        let has_all_below = |limit| self.commits_below(limit)?.map_or(Ok(true), |header| has(&header));
        if has_all_below(limit)? {
            return Ok(None);
        }
        let mut low = 0;
        let mut high = limit;
        while high - low > 1 {
            let middle = low.midpoint(high);
            if has_all_below(middle)? { low = middle } else { high = middle }
        }
        Ok(Some(low))
    }

    /// Deletes the records below `limit`, oldest first, so that an interruption leaves no holes.
    pub fn delete_below(&self, limit: u64) -> anyhow::Result<()> {
        for folder in self.folders()?.into_iter().filter(|first| *first < limit) {
            let numbers = self.numbers_in(folder)?.into_iter().filter(|number| *number < limit);
            self.store.delete(&numbers.map(|number| self.record_name(number)).collect::<Vec<_>>())?;
        }
        let steps = self.clock_step_numbers()?.into_iter().filter(|number| *number < limit);
        let names: Vec<String> = steps.map(|number| self.clock_step_name(number)).collect();
        if names.is_empty() { Ok(()) } else { self.store.delete(&names) }
    }

    /// Notes that this record has an earlier time than the one before it. Readers could otherwise find that out only by
    /// reading all records.
    pub fn mark_clock_step(&self, number: u64) -> anyhow::Result<()> {
        self.store.create(&self.clock_step_name(number), &[]).map(drop)
    }

    /// The records on both sides of each clock step, by their numbers and last moments.
    pub fn clock_steps(&self) -> anyhow::Result<Vec<(u64, Moment)>> {
        let steps = self.clock_step_numbers()?;
        let mut found = Vec::new();
        for number in steps.into_iter().rev().take(CLOCK_STEPS_MAX).flat_map(|it| [it.saturating_sub(1), it])
        {
            found.extend(self.intact_header(number)?.map(|header| (number, header.to)));
        }
        Ok(found)
    }

    fn clock_step_name(&self, number: u64) -> String {
        format!("{:016x}/clock/{number:012}", self.timeline)
    }

    fn clock_step_numbers(&self) -> anyhow::Result<Vec<u64>> {
        Ok(numbered(&self.store.list(&format!("{:016x}/clock", self.timeline))?, 12))
    }

    /// The uploads that have parts.
    pub fn uploads(&self) -> anyhow::Result<Vec<UploadId>> {
        let parse = |name: &String| {
            let (begun, random) = name.split_once('-')?;
            Some(UploadId { begun: begun.parse().ok()?, random: u64::from_str_radix(random, 16).ok()? })
        };
        Ok(self.store.list(&format!("{:016x}/parts", self.timeline))?.iter().filter_map(parse).collect())
    }

    /// The parts that an upload has in the store.
    pub fn parts_of(&self, upload: UploadId) -> anyhow::Result<BTreeSet<u64>> {
        Ok(self
            .store
            .list(&self.upload_folder(upload))?
            .iter()
            .filter_map(|name| name.parse().ok())
            .collect())
    }

    pub fn delete_upload(&self, upload: UploadId) -> anyhow::Result<()> {
        let indexes = self.parts_of(upload)?.into_iter();
        self.store.delete(&indexes.map(|index| self.part_name(upload, index)).collect::<Vec<_>>())
    }

    /// The first number of each folder of records, ascending.
    fn folders(&self) -> anyhow::Result<Vec<u64>> {
        let names = self.store.list(&format!("{:016x}/log", self.timeline))?;
        Ok(numbered(&names, 9).into_iter().map(|folder| folder * FOLDER_RECORDS).collect())
    }

    /// The records in the folder that begins with `first`, ascending.
    pub fn numbers_in(&self, first: u64) -> anyhow::Result<Vec<u64>> {
        let names = self.store.list(&format!("{:016x}/log/{:09}", self.timeline, first / FOLDER_RECORDS))?;
        Ok(numbered(&names, 3).into_iter().map(|number| first + number).collect())
    }

    fn header_of(&self, number: u64, object: &[u8]) -> Result<RecordHeader, Flaw> {
        match RecordHeader::decode(object)? {
            header if header.timeline != self.timeline => Err(Flaw::Damaged("it belongs to another cluster")),
            header if header.number != number => Err(Flaw::Damaged("it is another record")),
            header => Ok(header),
        }
    }

    fn decode<T>(
        &self,
        name: &str,
        limit: usize,
        decode: impl FnOnce(&[u8]) -> Result<T, Flaw>,
    ) -> anyhow::Result<T> {
        let object = self.store.read(name, limit)?.ok_or(MISSING);
        object.and_then(|object| decode(&object)).map_err(|flaw| self.error(name, flaw))
    }
}

/// Parses the names that consist of exactly `digits` digits, and sorts them.
pub fn numbered(names: &[String], digits: usize) -> Vec<u64> {
    let is_number = move |name: &&String| name.len() == digits && name.bytes().all(|it| it.is_ascii_digit());
    let mut numbers: Vec<u64> = names.iter().filter(is_number).filter_map(|name| name.parse().ok()).collect();
    numbers.sort_unstable();
    numbers
}
