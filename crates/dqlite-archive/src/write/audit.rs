//! Checks that what was stored still exists, from the newest record back to the first gap or hole.

use super::check_end;
use crate::decisions::resume::ArchiverFault;
use crate::format::header::{Base, RecordHeader, UploadId};
use crate::log::Log;
use crate::read::Inventory;
use crate::{Damage, Moment};

/// An audit of the whole retention pauses before an older base once a step has taken this many requests.
const STEP_REQUESTS: u32 = 32;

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
    /// How many of the requests were for the newest state.
    pub newest_requests: u32,
    /// Older bases remain. The next audit of the whole retention period continues with them.
    pub is_paused: bool,
}

/// An audit that is under way.
struct Pass {
    /// The bases found to be complete so far, newest first.
    whole: Vec<Base>,
    /// The number of the base with which it began.
    newest: u64,
    requests: u32,
    newest_requests: u32,
}

pub struct Auditor {
    log: Log,
    /// The uploads that were written or seen.
    uploads: Vec<UploadId>,
    /// The bases after which no object is missing, oldest first.
    whole: Vec<Base>,
    /// The newest base for which the read-back has found damage, which no listing shows.
    corrupt: Option<(u64, Damage)>,
    paused: Option<Pass>,
}

impl Auditor {
    pub fn new(log: Log) -> Self {
        Self { log, uploads: Vec::new(), whole: Vec::new(), corrupt: None, paused: None }
    }

    /// Records the writer's newest record, and its uploads since the last call.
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
        self.paused = None;
    }

    /// The earliest moment after which every commit can be restored. `None` before the first check, or if the
    /// newest state cannot be restored.
    pub fn restorable_since(&self) -> Option<Moment> {
        self.whole.first().map(|base| base.moment)
    }

    /// Fails if `last` itself is gone. After any error, the next audit begins with the newest state.
    pub fn check(&mut self, last: &RecordHeader, depth: Depth) -> Result<Audit, ArchiverFault> {
        check_end(&self.log, last)?;
        let mut inventory = Inventory::new(&self.log)?;
        inventory.expect(&self.uploads);
        self.uploads = inventory.uploads().to_vec();
        let paused = if depth == Depth::Retention { self.paused.take() } else { None };
        let (mut pass, mut hole) = match paused {
            Some(pass) => (pass, None),
            None => self.begin(&mut inventory, last)?,
        };
        let mut is_paused = false;
        let has_older = |base: &&Base| base.number != base.span && base.replay_from > last.keep_from;
        while depth == Depth::Retention
            && hole.is_none()
            && let Some(base) = pass.whole.last().filter(has_older)
        {
            if inventory.requests() >= STEP_REQUESTS {
                is_paused = true;
                break;
            }
            match self.log.header(base.number - 1) {
                Ok(before) => {
                    hole = self.find_hole(&mut inventory, &before)?;
                    if hole.is_none() {
                        pass.whole.push(before.base);
                    }
                }
                Err(error) => hole = Some(error.downcast()?),
            }
        }
        pass.requests += inventory.requests() + 1;
        self.note_whole(&pass, depth == Depth::Retention && !is_paused);
        let audit = Audit { hole, requests: pass.requests, newest_requests: pass.newest_requests, is_paused };
        if depth == Depth::Retention || pass.whole.is_empty() {
            self.paused = is_paused.then_some(pass);
        }
        Ok(audit)
    }

    /// Checks what the newest state needs.
    fn begin(
        &self,
        inventory: &mut Inventory<'_>,
        last: &RecordHeader,
    ) -> anyhow::Result<(Pass, Option<Damage>)> {
        let hole = self.find_hole(inventory, last)?;
        let pass = Pass {
            whole: if hole.is_none() { vec![last.base] } else { Vec::new() },
            newest: last.base.number,
            requests: 0,
            newest_requests: inventory.requests() + 1,
        };
        Ok((pass, hole))
    }

    /// Until a pass `is_complete`, what an earlier one has found about older bases still holds.
    fn note_whole(&mut self, pass: &Pass, is_complete: bool) {
        let reaches_further = match (pass.whole.last(), self.whole.first()) {
            (Some(found), Some(known)) => found.number < known.number,
            _ => true,
        };
        if is_complete || reaches_further {
            let newer = self.whole.iter().filter(|base| base.number > pass.newest);
            self.whole = pass.whole.iter().rev().chain(newer).copied().collect();
        }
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
