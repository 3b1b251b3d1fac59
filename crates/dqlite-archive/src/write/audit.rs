//! Checks that what was stored still exists, from the newest record back to the first gap or hole.

use super::check_end;
use crate::decisions::resume::ArchiverFault;
use crate::format::header::{Base, RecordHeader, UploadId};
use crate::log::Log;
use crate::read::Inventory;
use crate::{Damage, Moment};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// What a restore of the newest state needs.
    Newest,
    /// All that has not expired.
    Retention,
}

/// The result of one check.
pub struct Audit {
    pub hole: Option<Damage>,
    pub requests: u32,
    /// Those of them that were for the newest state.
    pub newest_requests: u32,
}

pub struct Auditor {
    log: Log,
    /// The uploads that were written or seen.
    uploads: Vec<UploadId>,
    /// The bases from which on nothing is missing, oldest first.
    whole: Vec<Base>,
    /// The newest base for which the read-back has found damage, which no listing shows.
    corrupt: Option<(u64, Damage)>,
}

impl Auditor {
    pub fn new(log: Log) -> Self {
        Self { log, uploads: Vec::new(), whole: Vec::new(), corrupt: None }
    }

    /// Takes the writer's newest record, and its uploads since the last call.
    pub fn handle_stored(&mut self, last: &RecordHeader, uploads: Vec<UploadId>) {
        self.uploads.extend(uploads);
        self.uploads.retain(|upload| upload.begun >= last.keep_from);
        if self.whole.last().is_some_and(|known| known.number < last.base.number) {
            self.whole.push(last.base);
        }
        self.whole.retain(|base| base.replay_from >= last.keep_from);
    }

    /// An object that the newest base or its entries need is damaged.
    pub fn handle_damage(&mut self, base: u64, damage: Damage) {
        self.corrupt = Some((base, damage));
        self.whole.clear();
    }

    /// The moment from which on every commit can be restored. `None` before the first check, or if the newest cannot.
    pub fn whole_since(&self) -> Option<Moment> {
        self.whole.first().map(|base| base.moment)
    }

    /// Fails if `last` itself is gone.
    pub fn check(&mut self, last: &RecordHeader, depth: Depth) -> Result<Audit, ArchiverFault> {
        check_end(&self.log, last)?;
        let mut inventory = Inventory::new(&self.log)?;
        inventory.expect(&self.uploads);
        self.uploads = inventory.uploads().to_vec();
        let (mut header, mut whole) = (*last, Vec::new());
        let mut hole = self.find_hole(&mut inventory, last)?;
        let newest_requests = inventory.requests() + 1;
        while hole.is_none() {
            let base = header.base;
            whole.push(base);
            if depth == Depth::Newest || base.number == base.span || base.replay_from <= last.keep_from {
                break;
            }
            match self.log.header(base.number - 1) {
                Ok(before) => (header, hole) = (before, self.find_hole(&mut inventory, &before)?),
                Err(error) => hole = Some(error.downcast()?),
            }
        }
        if depth == Depth::Retention || whole.is_empty() || self.whole.is_empty() {
            self.whole = whole.into_iter().rev().collect();
        }
        Ok(Audit { hole, requests: inventory.requests() + 1, newest_requests })
    }

    fn find_hole(
        &self,
        inventory: &mut Inventory<'_>,
        last: &RecordHeader,
    ) -> anyhow::Result<Option<Damage>> {
        match &self.corrupt {
            Some((base, damage)) if *base == last.base.number => Ok(Some(damage.clone())),
            _ => inventory.find_hole(last),
        }
    }
}
