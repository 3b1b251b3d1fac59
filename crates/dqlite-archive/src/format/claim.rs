//! A claim records which timeline owns a location, and where the other timelines ended at that time.

use std::collections::BTreeMap;

use super::header::{after_version, begin, words};
use super::{Flaw, body};

const MAGIC: [u8; 8] = *b"dqlite-c";

/// Stands for the end of an unconfirmed timeline.
const UNCONFIRMED: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub timeline: u64,
    /// An operator made this claim with `confirm`.
    pub is_confirmed: bool,
    /// The previous owner. Restores keep using it until this timeline gets its first record.
    pub previous: Option<u64>,
    /// The number of each timeline's next record, or `None` if the timeline was unconfirmed. If the claimant lacks
    /// commits of a timeline, this is the first record with such commits.
    pub ends: BTreeMap<u64, Option<u64>>,
}

impl Claim {
    /// `None` if the timeline was unconfirmed, or did not exist.
    pub fn end_of(&self, timeline: u64) -> Option<u64> {
        self.ends.get(&timeline).copied().flatten()
    }

    /// The end of a timeline that was replaced before the previous owner, and is not expected to grow.
    pub fn final_end_of(&self, timeline: u64) -> Option<u64> {
        if timeline == self.timeline || Some(timeline) == self.previous {
            return None;
        }
        self.end_of(timeline)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = begin(MAGIC);
        words(&mut out, &[self.timeline, self.is_confirmed.into(), self.previous.unwrap_or(self.timeline)]);
        self.ends.iter().for_each(|(id, end)| words(&mut out, &[*id, end.unwrap_or(UNCONFIRMED)]));
        body::seal(out, &[])
    }

    pub fn decode(object: &[u8]) -> Result<Self, Flaw> {
        let mut fields = after_version(body::check(object)?, MAGIC)?;
        let timeline = fields.u64("timeline")?;
        let is_confirmed = fields.u64("confirmed")? != 0;
        let previous = Some(fields.u64("previous")?).filter(|id| *id != timeline);
        let mut ends = BTreeMap::new();
        while !fields.is_empty() {
            ends.insert(fields.u64("timeline")?, Some(fields.u64("end")?).filter(|end| *end != UNCONFIRMED));
        }
        Ok(Self { timeline, is_confirmed, previous, ends })
    }
}
