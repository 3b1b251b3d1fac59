use super::*;
use crate::base::{Entry, Index, Prng, Term};
use crate::codec::peer::{Incoming, Message, PeerError, PeerReader};

fn random(prng: &mut Prng, bytes: usize) -> Vec<u8> {
    std::iter::repeat_with(|| prng.next_u64().to_le_bytes()).flatten().take(bytes).collect()
}

fn below(prng: &mut Prng, bound: usize) -> usize {
    usize::try_from(prng.below(bound as u64)).unwrap()
}

fn frames(database: &[u8], pages: &[(u32, &[u8])]) -> Payload {
    let size = u32::try_from(pages[0].1.len()).unwrap();
    command::encode_frames(
        database,
        size,
        pages.iter().map(|(no, it)| (PageNo(*no), Arc::from(*it))).collect(),
    )
}

fn append(payloads: Vec<Payload>) -> AppendEntries {
    let term = Term(2);
    let entry = |(index, payload)| Entry { index: Index(index), term, kind: EntryKind::Command, payload };
    let entries = (6..).zip(payloads).map(entry).collect();
    AppendEntries {
        term,
        prev_index: Index(5),
        prev_term: term,
        commit: Index(4),
        entries,
        tag: None,
        summary: None,
    }
}

/// Both ends of a connection.
struct Line(DeltaEncoder, PeerReader);

impl Line {
    fn new() -> Self {
        Self(DeltaEncoder::default(), PeerReader::with_deltas())
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<Option<Incoming>, PeerError> {
        self.1.push(bytes);
        self.1.next_incoming()
    }

    /// Checks that the entries arrive whole, and returns the bytes that they took.
    fn carry(&mut self, payloads: Vec<Payload>) -> usize {
        let append = append(payloads);
        let bytes = self.0.encode(&append).unwrap();
        let (first, second) = bytes.split_at(bytes.len() * 7 / 8);
        assert_eq!(self.receive(first), Ok(None));
        let Ok(Some(Incoming::Message(Message::AppendEntries(found)))) = self.receive(second) else {
            panic!()
        };
        assert!(found == append, "other entries have arrived");
        for (found, sent) in found.entries.iter().zip(&append.entries) {
            assert_eq!(command::shared_frames(&found.payload), command::shared_frames(&sent.payload));
            assert_eq!(command::commit_ids(&found.payload), command::commit_ids(&sent.payload));
        }
        bytes.len()
    }
}

#[test]
fn a_page_costs_what_has_changed_since_it_was_last_sent() {
    let mut line = Line::new();
    let mut page = random(&mut Prng::for_test(1), PAGE_BYTES);
    let whole = line.carry(vec![frames(b"a", &[(7, &page)])]);
    let unchanged = line.carry(vec![frames(b"a", &[(7, &page)])]);
    assert_eq!((unchanged, whole), (152, 152 + PAGE_BYTES));
    page[1000] ^= 1;
    assert_eq!(line.carry(vec![frames(b"a", &[(7, &page)])]), unchanged + 2 * 2 + WORD_BYTES);
    assert_eq!(line.carry(vec![frames(b"b", &[(7, &page)])]), whole, "another database");
    page[..3072].fill(0);
    assert_eq!(
        line.carry(vec![frames(b"a", &[(8, &page)])]),
        unchanged + 2 + 1024,
        "a new page, mostly empty"
    );
}

#[test]
fn pages_that_are_written_often_stay_while_many_others_pass() {
    let mut line = Line::new();
    let hot = random(&mut Prng::for_test(1), PAGE_BYTES);
    line.carry(vec![frames(b"a", &[(1, &hot)])]);
    let mut cold = [0; PAGE_BYTES];
    cold[0] = 1;
    for round in 0..160 {
        let mut pages: Vec<(u32, &[u8])> = (0..20).map(|at| (2 + round * 20 + at, &cold[..])).collect();
        pages.push((1, &hot));
        assert!(line.carry(vec![frames(b"a", &pages)]) < PAGE_BYTES, "round {round}");
    }
    assert_eq!([line.0.slots.len(), line.0.by_key.len()], [usize::from(SLOTS); 2]);
}

/// A transaction that fills so many pages with one byte.
fn filled(pages: u32, page_bytes: usize, byte: u8) -> Payload {
    let page = vec![byte; page_bytes];
    frames(b"a", &(1..=pages).map(|no| (no, &page[..])).collect::<Vec<_>>())
}

#[test]
fn erased_pages_cost_ten_bytes_each_and_evict_no_image() {
    let mut line = Line::new();
    let page = random(&mut Prng::for_test(1), PAGE_BYTES);
    line.carry(vec![frames(b"a", &[(7, &page)])]);
    assert_eq!(line.carry(vec![filled(4096, PAGE_BYTES, 0)]), 136 + 4096 * 10);
    assert_eq!(line.carry(vec![frames(b"a", &[(7, &page)])]), 152);
}

#[test]
fn only_erased_pages_of_the_usual_size_let_a_large_append_have_deltas() {
    let suits = |payloads| DeltaEncoder::suits(&append(payloads));
    assert!(suits(vec![filled(2000, PAGE_BYTES, 1), filled(4096, PAGE_BYTES, 0)]));
    assert!(!suits(vec![filled(2048, PAGE_BYTES, 1)]));
    assert!(!suits(vec![filled(1024, 2 * PAGE_BYTES, 0)]));
}

#[test]
fn a_decoded_page_keeps_nothing_of_a_reused_buffer() {
    let mut page = [0; PAGE_BYTES];
    let mut runs = Writer::new();
    let mut buffer = [0xff; PAGE_BYTES];
    page[2000] = 1;
    encode_runs(None, &page, &mut runs);
    decode_runs(&[], &mut Reader::new(runs.as_slice()), &mut buffer).unwrap();
    assert_eq!(buffer, page);
}

#[test]
fn entries_of_any_shape_arrive_whole() {
    let mut line = Line::new();
    let mut prng = Prng::for_test(2);
    let mut pages = vec![vec![0; PAGE_BYTES]; 8];
    for _ in 0..200 {
        let mut payloads = Vec::new();
        for _ in 0..=below(&mut prng, 3) {
            let number = below(&mut prng, pages.len());
            let from = below(&mut prng, PAGE_BYTES);
            let changed = &mut pages[number][from..=from + below(&mut prng, PAGE_BYTES - from)];
            match below(&mut prng, 3) {
                0 => changed.fill(0),
                _ => changed.copy_from_slice(&random(&mut prng, changed.len())),
            }
            let page = &pages[number][..];
            let number = u32::try_from(number).unwrap() + 1;
            payloads.push(match below(&mut prng, 6) {
                0 => Payload::from_bytes(&page[..from / 8 * 8]),
                1 => frames(b"small", &[(number, &page[..512])]),
                2 => command::with_commit_ids(frames(b"a", &[(number, page)]), &[Default::default()]),
                3 => frames(b"a", &[(number, &pages[0]), (number, page)]),
                _ => frames(b"a", &[(number, page)]),
            });
        }
        line.carry(payloads);
    }
}

#[test]
fn a_message_that_is_missed_or_changed_never_gives_other_pages() {
    let mut page = random(&mut Prng::for_test(3), PAGE_BYTES);
    let mut encoder = DeltaEncoder::default();
    let [first, second, third] = [0, 2000, 4000].map(|at| {
        page[at] ^= 1;
        let append = append(vec![frames(b"a", &[(7, &page)])]);
        (encoder.encode(&append).unwrap(), append)
    });
    let after_first = |bytes: &[u8]| {
        let mut line = Line::new();
        line.receive(&first.0).unwrap();
        line.receive(bytes)
    };
    let missed = after_first(&third.0).unwrap_err().to_string();
    assert!(missed.starts_with("checksum of a page: expected that of the decoded page"), "{missed}");
    assert!(Line::new().receive(&second.0).unwrap_err().to_string().contains("expected a slot in use"));
    let pages_from = second.0.len() - (6 + 3 * 2 + WORD_BYTES);
    for (at, bit) in (0..second.0.len()).flat_map(|at| [1, 0x40, 0x80].map(|bit| (at, bit))) {
        let mut changed = second.0.clone();
        changed[at] ^= bit;
        let result = after_first(&changed);
        assert!(at < pages_from || result.is_err(), "byte {at}, bit {bit}");
    }
}

#[test]
fn deltas_are_refused_without_an_offer_and_beyond_their_limits() {
    let zeros = |pages| append(vec![filled(pages, PAGE_BYTES, 0)]);
    let small = zeros(1);
    let large = zeros(8192);
    assert_eq!([&small, &large, &append(Vec::new())].map(DeltaEncoder::suits), [true, false, false]);
    let mut bytes = DeltaEncoder::default().encode(&small).unwrap();
    let mut plain = PeerReader::new();
    plain.push(&bytes);
    assert_eq!(plain.next_incoming().unwrap_err().to_string(), "message type: expected 1 to 6, found 257");
    let refused = |bytes: &[u8]| Line::new().receive(bytes).unwrap_err().to_string();
    let text = refused(&DeltaEncoder::default().encode(&large).unwrap());
    assert!(text.starts_with("bytes of entries with deltas: at most 33554432, found "), "{text}");
    bytes[80..88].copy_from_slice(&(BODY_BYTES_MAX + 1).to_le_bytes());
    assert_eq!(refused(&bytes), "bytes of deltas: at most 16777216, found 16777217");
}
