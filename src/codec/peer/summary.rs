//! Log summaries. A leader of this library describes its log at the end of each append's header, so that a follower can
//! detect that their histories differ. C nodes ignore these bytes.
//!
//! | Bytes | Content |
//! |---|---|
//! | 7 | `history` |
//! | 1 | flags: 1 a majority answers, 2 the leader is the only voter, 4 read leases are offered, 8 a grant follows, 16 always set, 32 the history follows |
//! | 8 | the index of the leader's last entry |
//! | 8 | the index of its newest applied configuration |
//! | 4 times 4 | digests of the last 1, 4, 32 and 1,024 entries before the append; 0 where they are unknown |
//! | 4 times 4 | the same for the writes among those entries |
//! | 4, 4, 8, 4, 4 | with flag 8: the ID, stamp, index and length of a [`ReadLeaseGrant`], and 0 |
//! | 5 times 8 | with flag 32: the ID, parent, and the base's term, index and fingerprint of the leader's [`History`], which otherwise are 0 |

use std::num::NonZeroU32;

use super::read_lease::ReadLeaseGrant;
use crate::base::{History, Index, Reader, Term, Writer};

const MAGIC: &[u8] = b"history";
const HAS_MAJORITY: u8 = 1;
const IS_ONLY_VOTER: u8 = 2;
const OFFERS_LEASE: u8 = 4;
const HAS_GRANT: u8 = 8;
const NAMES_HISTORY: u8 = 16;
const HAS_HISTORY: u8 = 32;

type Digests = [Option<NonZeroU32>; 4];

/// A leader's description of its log. The module documentation has the encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// A majority of the voters has answered the leader a moment ago.
    pub has_majority: bool,
    pub is_only_voter: bool,
    pub last_index: Index,
    pub configuration_index: Index,
    /// One for each of [`Self::SPANS`].
    pub digests: Digests,
    /// Like `digests`, but all barriers and configurations count as equal.
    pub write_digests: Digests,
    /// The receiver may ask for a read lease. Otherwise it has to return the one that it holds.
    pub offers_lease: bool,
    pub grant: Option<ReadLeaseGrant>,
    pub history: History,
}

impl LogSummary {
    /// How many entries each digest covers. There are several because either log may be compacted.
    pub const SPANS: [u64; 4] = [1, 4, 32, 1024];

    pub(super) fn encoded_bytes(&self) -> u64 {
        56 + self.grant.map_or(0, |_| ReadLeaseGrant::BYTES) + self.sent_history().map_or(0, |_| 40)
    }

    /// The history, unless it is the default, which is encoded by a flag alone.
    fn sent_history(&self) -> Option<History> {
        Some(self.history).filter(|history| *history != History::default())
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let of_leader = flag(self.has_majority, HAS_MAJORITY) | flag(self.is_only_voter, IS_ONLY_VOTER);
        let of_lease = flag(self.offers_lease, OFFERS_LEASE) | flag(self.grant.is_some(), HAS_GRANT);
        let of_history = NAMES_HISTORY | flag(self.sent_history().is_some(), HAS_HISTORY);
        out.bytes(MAGIC).u8(of_leader | of_lease | of_history);
        out.u64(self.last_index.0).u64(self.configuration_index.0);
        for digest in self.digests.iter().chain(&self.write_digests) {
            out.u32(digest.map_or(0, NonZeroU32::get));
        }
        if let Some(grant) = &self.grant {
            grant.encode(out);
        }
        if let Some(History { id, parent, base: (term, index), base_fingerprint }) = self.sent_history() {
            out.u64(id).u64(parent).u64(term.0).u64(index.0).u64(base_fingerprint.into());
        }
    }

    /// The summary in the rest of a header. Any other bytes there are allowed, and mean nothing.
    pub(super) fn decode(rest: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(rest.strip_prefix(MAGIC)?);
        let flags = reader.u8("flags").ok().filter(|flags| flags & NAMES_HISTORY != 0)?;
        let last_index = Index(reader.u64("last index").ok()?);
        let configuration_index = Index(reader.u64("configuration index").ok()?);
        let digests = decode_digests(&mut reader)?;
        let write_digests = decode_digests(&mut reader)?;
        let has_majority = flags & HAS_MAJORITY != 0;
        let is_only_voter = flags & IS_ONLY_VOTER != 0;
        let grant = if flags & HAS_GRANT == 0 { None } else { Some(ReadLeaseGrant::decode(&mut reader)?) };
        let history =
            if flags & HAS_HISTORY == 0 { History::default() } else { decode_history(&mut reader)? };
        Some(Self {
            has_majority,
            is_only_voter,
            last_index,
            configuration_index,
            digests,
            write_digests,
            offers_lease: flags & OFFERS_LEASE != 0,
            grant,
            history,
        })
    }
}

fn decode_history(reader: &mut Reader<'_>) -> Option<History> {
    let mut word = || reader.u64("history").ok();
    let id = word()?;
    let parent = word()?;
    let base = (Term(word()?), Index(word()?));
    Some(History { id, parent, base, base_fingerprint: u32::try_from(word()?).ok()? })
}

fn decode_digests(reader: &mut Reader<'_>) -> Option<Digests> {
    let mut digests = [None; 4];
    for digest in &mut digests {
        *digest = NonZeroU32::new(reader.u32("digest").ok()?);
    }
    Some(digests)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Entry, EntryKind, Payload};
    use crate::codec::peer::{AppendEntries, DeltaEncoder, Incoming, Message, PeerReader, encode};

    const SUMMARY: LogSummary = LogSummary {
        has_majority: true,
        is_only_voter: false,
        last_index: Index(9),
        configuration_index: Index(3),
        digests: [NonZeroU32::new(7), NonZeroU32::new(8), None, None],
        write_digests: [NonZeroU32::new(5), None, None, None],
        offers_lease: false,
        grant: None,
        history: History { id: 0, parent: 0, base: (Term(0), Index(0)), base_fingerprint: 0 },
    };

    const RECOVERED: History = History { id: 7, parent: 6, base: (Term(5), Index(4)), base_fingerprint: 3 };

    #[test]
    fn only_a_history_with_a_recovery_takes_bytes() {
        let words = [7, 6, 5, 4, 3].map(u64::to_le_bytes).concat();
        for (history, flags, tail) in [(History::default(), 17, &[][..]), (RECOVERED, 49, &words)] {
            let summary = LogSummary { history, ..SUMMARY };
            let mut out = Writer::with_capacity(0);
            summary.encode(&mut out);
            let bytes = out.into_bytes();
            assert_eq!((bytes[7], &bytes[56..], bytes.len() as u64), (flags, tail, summary.encoded_bytes()));
            assert_eq!(LogSummary::decode(&bytes), Some(summary));
        }
    }

    #[test]
    fn a_summary_has_the_documented_bytes_and_a_part_of_them_is_none() {
        let mut out = Writer::with_capacity(0);
        SUMMARY.encode(&mut out);
        let words = [u64::from_le_bytes(*b"history\x11"), 9, 3, 8 << 32 | 7, 0, 5, 0];
        let bytes = out.into_bytes();
        assert_eq!(bytes, words.map(u64::to_le_bytes).concat());
        assert!((0..56).all(|len| LogSummary::decode(&bytes[..len]).is_none()));
        assert_eq!(LogSummary::decode(&[1; 56]), None);
    }

    #[test]
    fn a_summary_arrives_with_and_without_page_deltas() {
        let term = Term(2);
        let index = Index(5);
        let payload = Payload::from_bytes(&[1; 4096]);
        let entries = vec![Entry { index: index.next(), term, kind: EntryKind::Command, payload }];
        let grant = Some(ReadLeaseGrant { id: 1, stamp: 2, index, millis: 800 });
        let summary = Some(LogSummary { offers_lease: true, grant, history: RECOVERED, ..SUMMARY });
        let append = AppendEntries {
            term,
            prev_index: index,
            prev_term: term,
            commit: index,
            entries,
            tag: None,
            summary,
        };
        let mut bytes = DeltaEncoder::default().encode(&append).unwrap();
        let message = Message::AppendEntries(append);
        encode(&message, &mut bytes).unwrap();
        let mut reader = PeerReader::with_deltas();
        reader.push(&bytes);
        for _ in 0..2 {
            assert_eq!(reader.next_incoming(), Ok(Some(Incoming::Message(message.clone()))));
        }
    }
}
