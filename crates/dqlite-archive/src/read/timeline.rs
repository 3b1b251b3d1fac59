//! What one timeline can restore, as its headers tell. This takes one request for each base.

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
    #[must_use]
    pub fn start(&self) -> Moment {
        self.earlier.first().unwrap_or(&self.last).base.moment
    }

    #[must_use]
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
}

/// What an archive has of one cluster. A restore or a recovery makes a new cluster.
pub struct Timeline {
    pub(crate) log: Log,
    spans: Vec<Span>,
    damage: Vec<Damage>,
    is_end_damaged: bool,
}

impl Timeline {
    pub(crate) fn load(log: Log) -> anyhow::Result<Self> {
        let (mut spans, mut damage) = (Vec::<Span>::new(), Vec::new());
        let mut next = match log.newest_below(u64::MAX)? {
            Some(number) => log.newest_header(number, 0, &mut damage)?,
            None => None,
        };
        let (is_end_damaged, keep_from) = (!damage.is_empty(), next.map_or(0, |newest| newest.keep_from));
        while let Some(header) = next.filter(|header| header.base.replay_from >= keep_from) {
            match spans.last_mut().filter(|span| span.last.base.span == header.base.span) {
                Some(span) => span.earlier.push(header),
                None => spans.push(Span { earlier: Vec::new(), last: header }),
            }
            if header.base.replay_from == keep_from {
                break;
            }
            next = log.newest_header(header.base.number - 1, keep_from, &mut damage)?;
        }
        spans.reverse();
        spans.iter_mut().for_each(|span| span.earlier.reverse());
        Ok(Self { log, spans, damage, is_end_damaged })
    }

    /// The identity of the cluster.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.log.timeline
    }

    /// About what its objects take in the store, without their headers.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let headers = self.spans.iter().flat_map(Span::headers);
        headers.flat_map(|header| [header.base.bytes, header.entry_bytes]).fold(0, u64::saturating_add)
    }

    /// Oldest first. Commits between two of them were not stored.
    #[must_use]
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// The damage among the few headers that were read, newest first.
    #[must_use]
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// The bases whose headers are missing or damaged. This takes another request for each.
    pub fn damaged_bases(&self) -> anyhow::Result<Vec<Damage>> {
        let bases = self.spans.iter().flat_map(Span::bases);
        bases.filter_map(|base| self.log.header(base.number).err()).map(anyhow::Error::downcast).collect()
    }

    /// The damage that hides the newest entries.
    pub(crate) fn damaged_end(&self) -> Option<&Damage> {
        self.damage.first().filter(|_| self.is_end_damaged)
    }
}
