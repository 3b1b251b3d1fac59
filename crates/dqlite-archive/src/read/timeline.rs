//! What one timeline can restore, according to its headers. Loading it takes one request for each base.
//!
//! Expired objects count for as long as they exist, since a store may refuse to delete them.

use super::Inventory;
use super::dates::Dates;
use crate::format::header::{Base, RecordHeader};
use crate::log::Log;
use crate::{Damage, Moment};

/// Records without a gap: each of their entries can be restored.
#[derive(Clone)]
pub struct Span {
    /// For each base but the newest, the last record before the next. Oldest first.
    earlier: Vec<RecordHeader>,
    last: RecordHeader,
}

impl Span {
    pub fn start(&self) -> Moment {
        self.earlier.first().unwrap_or(&self.last).base.moment
    }

    pub fn end(&self) -> Moment {
        self.last.to
    }

    pub(crate) fn bases(&self) -> impl DoubleEndedIterator<Item = Base> {
        self.headers().map(|header| header.base)
    }

    /// For each base, the last record that names it.
    pub(crate) fn headers(&self) -> impl DoubleEndedIterator<Item = &RecordHeader> {
        self.earlier.iter().chain([&self.last])
    }

    pub(crate) fn last(&self) -> &RecordHeader {
        &self.last
    }

    /// The moments of its headers, and those of `records` that belong to it.
    fn moments(&self, records: &[(u64, Moment)]) -> impl Iterator<Item = Moment> {
        let own = records.iter().filter(|(number, moment)| {
            (self.last.base.span..=self.last.number).contains(number)
                && moment.position.index >= self.start().position.index
        });
        self.headers().flat_map(|header| [header.base.moment, header.to]).chain(own.map(|it| it.1))
    }
}

/// The archived history of one cluster. A restore or a recovery makes a new cluster.
pub struct Timeline {
    pub(crate) log: Log,
    spans: Vec<Span>,
    damage: Vec<Damage>,
    is_end_damaged: bool,
    dates: Dates,
}

impl Timeline {
    pub(crate) fn load(log: Log) -> anyhow::Result<Self> {
        let mut spans = Vec::<Span>::new();
        let mut damage = Vec::new();
        let mut next = match log.newest_below(u64::MAX)? {
            Some(number) => log.newest_header(number, 0, &mut damage)?,
            None => None,
        };
        let is_end_damaged = !damage.is_empty();
        let keep_from = next.map_or(0, |newest| newest.keep_from);
        while let Some(header) = next {
            // Records are deleted oldest first, and before their parts.
            if header.base.replay_from < keep_from && log.intact_header(header.base.replay_from)?.is_none() {
                break;
            }
            match spans.last_mut().filter(|span| span.last.base.span == header.base.span) {
                Some(span) => span.earlier.push(header),
                None => spans.push(Span { earlier: Vec::new(), last: header }),
            }
            next = match header.base.number.checked_sub(1) {
                None => None,
                Some(before) if header.base.replay_from <= keep_from => log.intact_header(before)?,
                Some(before) => log.newest_header(before, keep_from, &mut damage)?,
            };
        }
        spans.reverse();
        spans.iter_mut().for_each(|span| span.earlier.reverse());
        let steps = log.clock_steps()?;
        let dates = spans
            .iter()
            .enumerate()
            .flat_map(|(number, span)| span.moments(&steps).map(move |it| (number, it)));
        let dates = Dates::new(dates.collect());
        Ok(Self { log, spans, damage, is_end_damaged, dates })
    }

    pub(super) fn dates(&self) -> &Dates {
        &self.dates
    }

    /// Whether a base and its entries may be deleted at any time.
    pub(super) fn has_expired(&self, base: Base) -> bool {
        self.spans.last().is_some_and(|span| base.replay_from < span.last.keep_from)
    }

    /// The identity of the cluster.
    pub fn history(&self) -> u64 {
        self.spans.last().map_or(self.id(), |span| span.end().position.history)
    }

    /// Its name in the archive: the cluster's identity, unless it has branched off from that.
    pub fn id(&self) -> u64 {
        self.log.timeline
    }

    /// The approximate size of its objects in the store, without their headers.
    pub fn bytes(&self) -> u64 {
        let headers = self.spans.iter().flat_map(Span::headers);
        headers.flat_map(|header| [header.base.bytes, header.entry_bytes]).fold(0, u64::saturating_add)
    }

    /// The spans, oldest first. Commits between two of them were not stored.
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// The damage among the few headers that were read, newest first.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// The first missing object of each base and its entries. This lists all objects.
    pub fn holes(&self) -> anyhow::Result<Vec<Damage>> {
        let mut inventory = Inventory::new(&self.log)?;
        let kept = self.spans.iter().flat_map(Span::headers).filter(|last| !self.has_expired(last.base));
        kept.filter_map(|last| inventory.find_hole(last).transpose()).collect()
    }

    /// The damage that hides the newest entries.
    pub fn damaged_end(&self) -> Option<&Damage> {
        if self.is_end_damaged { self.damage.first() } else { None }
    }
}
