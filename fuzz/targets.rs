//! What is fuzzed: each target takes any bytes, must not panic, and must not allocate much more than it was given.
//!
//! `fuzz_targets/` hands these to libFuzzer, `tests/fuzz` runs them over the kept corpus and mutations of it.

use std::io::Cursor;

use dqlite::base::crc::checksum;
use dqlite::base::{EntryKind, Index, NodeId, PageNo, Payload};
use dqlite::codec::client::activity::{Activity, CancelOutcome};
use dqlite::codec::client::archived::ArchiveHealth;
use dqlite::codec::client::extension::{decode_offers, decode_report};
use dqlite::codec::client::follow::{Record, Subscription};
use dqlite::codec::client::front_end::Restriction;
use dqlite::codec::client::load::LoadRequest;
use dqlite::codec::client::pages::{PageSet, PagesRequest};
use dqlite::codec::client::report::Report;
use dqlite::codec::client::verify::{VerifyRequest, VerifyResponse};
use dqlite::codec::client::{Context, Format, FrameReader, Position, Request, Response, failure};
use dqlite::codec::command::{Command, FramesLayout, frames_filename, split};
use dqlite::codec::membership::Configuration;
use dqlite::codec::peer::{self, Incoming, PeerReader};
use dqlite::disk::SimulatedDisk;
use dqlite::engine::apply::{Applier, Known};
use dqlite::engine::wait::WaitPragma;
use dqlite::engine::{Databases, Timeouts};
use dqlite::format::page_file::{self, PageFileHeader};
use dqlite::format::page_table::PageTable;
use dqlite::format::recovery::SegmentFile;
use dqlite::format::{lz4, metadata, segment, snapshot};
use dqlite::session::{Reply, Session, SessionEvent};
use dqlite::storage::loader::{self, LoadOptions};

/// Any bytes in; a panic says that something is wrong.
pub type Target = fn(&[u8]);

/// Every target and its name, which is also that of its corpus.
pub const TARGETS: [(&str, Target); 15] = [
    ("client_request", client_request),
    ("client_response", client_response),
    ("client_session", client_session),
    ("diagnostics", diagnostics),
    ("page_messages", page_messages),
    ("report", report),
    ("peer_stream", peer_stream),
    ("command", command),
    ("configuration", configuration),
    ("metadata", metadata_file),
    ("segment", segment_file),
    ("page_table", page_table),
    ("snapshot", snapshot_data),
    ("snapshot_meta", snapshot_meta),
    ("directory", directory),
];

/// The longest body that a fuzzed message may have; nodes take more.
const BODY_BYTES_MAX: u64 = 1 << 20;

/// Messages of a client behind its handshake. What decodes is encoded and decoded again: it must stay the same.
pub fn client_request(data: &[u8]) {
    let mut frames = FrameReader::new(BODY_BYTES_MAX);
    frames.feed(data);
    while let Ok(Some(frame)) = frames.next_frame() {
        let Ok(request) = Request::decode(frame) else { continue };
        match request {
            Request::Follow { body } => {
                if let Ok(subscription) = Subscription::decode(body) {
                    assert_eq!(Subscription::decode(&subscription.encode()[8..]), Ok(subscription));
                }
            }
            Request::Verify { body } => {
                if let Ok(request) = VerifyRequest::decode(body) {
                    assert_eq!(VerifyRequest::decode(&request.encode()), Ok(request));
                }
                let _any = VerifyResponse::decode(body);
            }
            Request::QuerySql { sql, .. } => {
                let _any = (WaitPragma::parse(sql), String::from_utf8_lossy(sql).parse::<Position>());
            }
            _ => {}
        }
        let encoded = request.encode().expect("what was short enough to come in is short enough to go out");
        let mut again = FrameReader::new(BODY_BYTES_MAX * 2);
        again.feed(&encoded);
        let frame = again.next_frame().expect("a good header").expect("a whole message");
        assert_eq!(Request::decode(frame).as_ref(), Ok(&request));
    }
}

/// Answers of a node, as the library's own client reads them.
pub fn client_response(data: &[u8]) {
    for legacy in [false, true] {
        let mut frames = FrameReader::new(BODY_BYTES_MAX);
        frames.feed(data);
        while let Ok(Some(frame)) = frames.next_frame() {
            if let Ok(record) = Record::decode(frame.body) {
                let mut encoded = Vec::new();
                record.encode(&mut encoded);
                assert_eq!(Record::decode(&encoded[8..]), Ok(record));
            }
            if let Ok(activity) = Activity::decode(frame.body) {
                assert_eq!(Activity::decode(&activity.encode()[8..]), Ok(activity));
            }
            if let Ok(outcome) = CancelOutcome::decode(frame.body) {
                assert_eq!(CancelOutcome::decode(&outcome.encode()[8..]), Ok(outcome));
            }
            let _any = Response::decode(frame, Context { legacy, format: Format::Roles });
        }
    }
}

/// A client's whole conversation: cut into pieces, its session asks for the same.
pub fn client_session(data: &[u8]) {
    let heard = |piece: usize| {
        let mut session = Session::new();
        let mut events = Vec::new();
        for bytes in data.chunks(piece) {
            session.handle_bytes(bytes);
        }
        let mut answers = Vec::new();
        loop {
            while let Some(event) = session.poll_event(true) {
                let ends = matches!(event, SessionEvent::Close(_) | SessionEvent::PeerUpgrade { .. });
                let waits = !matches!(event, SessionEvent::Interrupt | SessionEvent::PagesReleased);
                events.push(format!("{event:?}"));
                assert!(events.len() < data.len() + 8, "a session that asks for ever: {:?}", events.last());
                if ends {
                    return (events, answers);
                }
                if waits {
                    session.handle_reply(Reply::Failure(failure::FULL));
                }
            }
            answers.extend_from_slice(session.output());
            match session.output().len() {
                0 => return (events, answers),
                len => session.handle_written(len),
            }
        }
    };
    assert_eq!(heard(1), heard(data.len().max(1)));
}

/// The body of a request or response of VERIFY, ACTIVITY or CANCEL.
pub fn diagnostics(data: &[u8]) {
    let body = &data[..data.len() / 8 * 8];
    let words = u32::try_from(body.len() / 8).expect("a short input").to_le_bytes();
    for kind in 75..=77 {
        client_request(&[&words, &[kind, 0, 0, 0], body].concat());
    }
    client_response(&[&words, &[76, 0, 0, 0], body].concat());
    if let Ok(response) = VerifyResponse::decode(body) {
        // The first encoding shortens findings to one line.
        let encoded = response.encode();
        assert_eq!(VerifyResponse::decode(&encoded[8..]).map(|again| again.encode()), Ok(encoded));
    }
}

/// The body of a request or response of PAGES or LOAD.
pub fn page_messages(data: &[u8]) {
    let body = &data[..data.len() / 8 * 8];
    if let Ok(request) = PagesRequest::decode(body) {
        assert_eq!(PagesRequest::decode(&request.encode()).ok(), Some(request));
    }
    if let Ok(request) = LoadRequest::decode(body) {
        let mut encoded = dqlite::base::Writer::new();
        request.encode(&mut encoded);
        assert_eq!(encoded.as_slice(), body);
    }
    if let Ok((set, images)) = PageSet::decode(body) {
        let encoded = [&set.encode_head()[8..], images, &set.encode_tail()].concat();
        assert_eq!(PageSet::decode(&encoded), Ok((set, images)));
    }
}

/// The body of a node's report or welcome, or of what an archiver or a front end tells a node.
pub fn report(body: &[u8]) {
    let _any = decode_offers(body);
    if let Ok(restriction) = Restriction::decode(body) {
        assert_eq!(Restriction::decode(&restriction.encode()), Ok(restriction));
    }
    if let Some(health) = ArchiveHealth::decode(body) {
        let items = health.report_items();
        let item = |name: &str| items.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
        // In a report, the location and the branch belong to the archive's summary.
        let reported = ArchiveHealth { location: String::new(), branch: None, ..health.clone() };
        assert_eq!(ArchiveHealth::from_report(item), Some(reported));
        assert_eq!(ArchiveHealth::decode(&health.encode()), Some(health));
    }
    let read = |body: &[u8]| -> Option<Report> {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Some(decode_report(body).ok()?.into_iter().map(|(name, value)| (text(name), text(value))).collect())
    };
    if let Some(report) = read(body) {
        let _any = (report.health().unready(true).map(ToString::to_string), report.archives());
        assert!(read(&report.encode()[8..]).is_some_and(|again| again.texts().eq(report.texts())));
    }
}

/// Bytes of another server. What arrives is the same however it is cut; what can be encoded comes back.
pub fn peer_stream(data: &[u8]) {
    let heard = |piece: usize| {
        let mut reader = PeerReader::with_deltas();
        let mut heard = Vec::new();
        let mut chunk = Vec::new();
        for bytes in data.chunks(piece) {
            reader.push(bytes);
            loop {
                match reader.next_incoming() {
                    Ok(Some(Incoming::SnapshotBytes(bytes))) => chunk.extend(bytes),
                    Ok(Some(other)) => {
                        heard.push(format!("{chunk:?} {other:?}"));
                        chunk.clear();
                        if let Incoming::Message(message) = other {
                            let mut out = Vec::new();
                            let _some_cannot_be_sent = peer::encode(&message, &mut out);
                        }
                    }
                    Ok(None) => break,
                    Err(error) => {
                        heard.push(error.to_string());
                        return heard;
                    }
                }
            }
        }
        heard
    };
    assert_eq!(heard(7), heard(data.len().max(1)));
}

/// An entry of the log, decoded and applied, in a row or in parts. The first byte says where the second entry begins.
pub fn command(data: &[u8]) {
    let _decoded = Command::decode(data);
    let Some((at, data)) = data.split_first() else { return };
    if let Some(layout) = FramesLayout::of(data, data.len()) {
        assert_eq!(frames_filename(data), Some(layout.filename));
        assert!(layout.pages_at + layout.numbers.len() * layout.page_size <= data.len());
    }
    let (first, second) = data.split_at(data.len().min(usize::from(*at) * 64));
    let applied = |payload: fn(&[u8]) -> Payload| {
        let patience = Timeouts { wait: std::time::Duration::ZERO, is_wait_set: false, idle: None };
        let mut databases = Databases::new(patience, 4096, 3_040_001);
        let mut applier = Applier::default();
        let mut apply = |(index, part)| {
            let (index, term) = (Index(index), dqlite::base::Term(2));
            let entry = dqlite::base::Entry { index, term, kind: EntryKind::Command, payload: payload(part) };
            applier.apply(&mut databases, &entry, Known::Nothing)
        };
        let results: Vec<_> = (2..).zip([data, first, second]).map(&mut apply).collect();
        let versions = databases.iter().map(|(_, state)| state.database.pin(dqlite::pages::View::Committed));
        (results, versions.collect::<Vec<_>>())
    };
    let in_a_row = applied(Payload::from_bytes);
    let in_parts = applied(|part| split(EntryKind::Command, part));
    assert_eq!(in_a_row.0, in_parts.0);
    assert_eq!(in_a_row.1.len(), in_parts.1.len());
    for (version, other) in in_a_row.1.iter().zip(&in_parts.1) {
        // A database may say that it has any number of pages; those that nobody sent take no memory.
        assert!(version.n_pages() >= 1 && version.n_pages() == other.n_pages());
        let some = |page: u32| version.held(PageNo(page)) == other.held(PageNo(page));
        assert!((1..=version.n_pages().min(1000)).all(some), "{version:?}");
    }
}

/// The servers of a cluster.
pub fn configuration(data: &[u8]) {
    if let Ok(found) = Configuration::decode(data) {
        assert_eq!(Configuration::decode(&found.encode()).as_ref(), Ok(&found));
    }
}

/// Both metadata files, one behind the other.
pub fn metadata_file(data: &[u8]) {
    let (first, second) = data.split_at(data.len().min(metadata::METADATA_BYTES));
    let first = metadata::decode("metadata1", first);
    let second = metadata::decode("metadata2", second);
    if let (Ok(first), Ok(second)) = (first, second) {
        let _newer = metadata::newer(first, second);
    }
}

/// A segment of the log.
pub fn segment_file(data: &[u8]) {
    let decoded = segment::decode(data);
    let file = SegmentFile::new("open-1", &decoded, data);
    assert!(file.used <= data.len() as u64);
    for at in [0, 8, 16, data.len() as u64 / 2] {
        let _found = segment::behind(data, at);
    }
}

/// The data of a snapshot, compressed or not.
pub fn snapshot_data(data: &[u8]) {
    let _databases = snapshot::decode_data(Cursor::new(data), data.len() as u64);
    let _salvaged = snapshot::unchecked::decode(Cursor::new(data), data.len() as u64, |_| Ok(()));
    let mut out = Limited(8 << 20);
    let _whole = lz4::decompress(Cursor::new(data), &mut out);
}

/// A page table without its checksum, which no mutation would get right. What is decoded is encoded to the same.
pub fn page_table(data: &[u8]) {
    let _header = PageFileHeader::decode(data);
    let Ok(table) = PageTable::decode(&[data, &checksum(0, data).to_le_bytes()].concat()) else { return };
    let _belongs = page_file::check(Some(&PageFileHeader { id: 1, generations: 1..2 }), 1 << 20, &table);
    let mut again = Vec::new();
    table.clone().encode(&mut again).expect("memory takes all");
    assert!(PageTable::decode(&again) == Ok(table));
}

/// Takes a few MiB and then no more.
struct Limited(usize);

impl std::io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0 = self.0.checked_sub(bytes.len()).ok_or(std::io::ErrorKind::StorageFull)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The small file beside it.
pub fn snapshot_meta(data: &[u8]) {
    let _meta = snapshot::decode_meta("snapshot-1-1-1.meta", data);
}

/// The names that the files of a directory may have here.
pub const FILES: [&str; 12] = [
    "metadata1",
    "metadata2",
    "open-1",
    "open-2",
    "open-3",
    "0000000000000001-0000000000000001",
    "0000000000000001-0000000000000003",
    "0000000000000002-0000000000000003",
    "0000000000000004-0000000000000006",
    "snapshot-1-3-5",
    "snapshot-1-3-5.meta",
    "snapshot-1-2-4.meta",
];

/// A whole directory: for each file the number of its name, four bytes for its length, and its content. When it
/// loads, it loads again and holds the same.
pub fn directory(data: &[u8]) {
    let mut disk = SimulatedDisk::new(1);
    let mut rest = data;
    while let Some(([name, a, b, c, d], tail)) = rest.split_first_chunk::<5>() {
        let len = usize::try_from(u32::from_le_bytes([*a, *b, *c, *d])).unwrap_or(usize::MAX);
        let (content, tail) = tail.split_at(tail.len().min(len));
        disk.put(FILES[usize::from(*name) % FILES.len()], content);
        rest = tail;
    }
    for auto_recovery in [false, true] {
        let options = LoadOptions { auto_recovery, id: NodeId(1), wall_ns: 1_700_000_000_000_000_000 };
        let Ok(loaded) = loader::load(&mut disk, &options) else { continue };
        let again = loader::load(&mut disk, &options).expect("what loaded once loads again");
        assert_eq!(loaded.entries, again.entries);
        assert_eq!(
            (loaded.term, loaded.voted_for, loaded.last_index),
            (again.term, again.voted_for, again.last_index)
        );
    }
}
