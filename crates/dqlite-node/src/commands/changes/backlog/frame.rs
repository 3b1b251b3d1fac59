//! An event as a backlog stores it: a checksum, and the record that the protocol has for it. The record of an abandoned
//! entry is empty.

use std::io::{self, ErrorKind, Read};

use dqlite_formats::protocol::follow::{BODY_BYTES_MAX, Record};
use dqlite_formats::protocol::{HEADER_BYTES, Header, Part};
use dqlite_wire::follow::{FollowEvent, PageImages};
use twox_hash::XxHash3_64;

const CHECKSUM_BYTES: usize = 8;

/// Appends the frame of an event.
pub fn encode(event: &FollowEvent, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend([0; CHECKSUM_BYTES]);
    match *event {
        FollowEvent::Database { ref name, page_size, page_count } => {
            Record::Database { name, page_size, page_count }.encode(out);
        }
        FollowEvent::Pages(PageImages { ref numbers, ref images }) => {
            Record::encode_pages_head(out, numbers.iter().copied(), images.len() / numbers.len().max(1));
            out.extend_from_slice(images);
        }
        FollowEvent::Deleted { ref name } => Record::Deleted { name }.encode(out),
        FollowEvent::EntryEnd { position, time } => Record::EntryEnd { position, time }.encode(out),
        FollowEvent::Heartbeat { position, now_us, is_newest } => {
            Record::Heartbeat { position, now_us, is_newest }.encode(out);
        }
        FollowEvent::CopyBegin { history, bytes, .. } => Record::CopyBegin { history, bytes }.encode(out),
        FollowEvent::CopyEnd { position, time } => Record::CopyEnd { position, time }.encode(out),
        FollowEvent::Abandoned => out.extend([0; HEADER_BYTES]),
    }
    let (checksum, record) = out.part_mut(start..).split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&XxHash3_64::oneshot(record.part(HEADER_BYTES..)).to_le_bytes());
}

/// The next event and the length of its frame. `None` at the end, and for a frame that is torn or damaged.
pub fn read(file: &mut impl Read) -> io::Result<Option<(FollowEvent, u64)>> {
    let mut fill = |buffer: &mut [u8]| match file.read_exact(buffer) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        other => other.map(|()| true),
    };
    let mut checksum = [0; CHECKSUM_BYTES];
    let mut header = [0; HEADER_BYTES];
    if !(fill(&mut checksum)? && fill(&mut header)?) {
        return Ok(None);
    }
    let length = usize::try_from(Header::decode(header).body_bytes()).unwrap_or(usize::MAX);
    let mut body = vec![0; length.min(BODY_BYTES_MAX)];
    if !fill(&mut body)? || XxHash3_64::oneshot(&body) != u64::from_le_bytes(checksum) {
        return Ok(None);
    }
    Ok(decode(&body).map(|event| (event, (CHECKSUM_BYTES + HEADER_BYTES + body.len()) as u64)))
}

fn decode(body: &[u8]) -> Option<FollowEvent> {
    if body.is_empty() {
        return Some(FollowEvent::Abandoned);
    }
    Some(match Record::decode(body).ok()? {
        Record::Database { name, page_size, page_count } => {
            FollowEvent::Database { name: name.to_vec(), page_size, page_count }
        }
        Record::Pages { numbers, images } => FollowEvent::Pages(PageImages {
            numbers: numbers.iter().copied().map(u32::from_le_bytes).collect(),
            images: images.to_vec(),
        }),
        Record::Deleted { name } => FollowEvent::Deleted { name: name.to_vec() },
        Record::EntryEnd { position, time } => FollowEvent::EntryEnd { position, time },
        Record::Heartbeat { position, now_us, is_newest } => {
            FollowEvent::Heartbeat { position, now_us, is_newest }
        }
        // A backlog starts after the initial copy, so it never contains one.
        Record::CopyBegin { .. } | Record::CopyEnd { .. } => return None,
    })
}
