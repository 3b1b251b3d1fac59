//! The payload of an object: follow events as items.
//!
//! A record's payload begins with the position and time of each of its entries, so that a reader knows them before it
//! applies the entry. A page is stored whole, or as a patch: the bytes that differ from its previous image.

use std::io;

use crate::replica::diff;
use dqlite_formats::protocol::Part;
use dqlite_formats::protocol::bytes::Reader;
use dqlite_wire::follow::{CommitTime, FollowEvent, PageImages, Position};

use super::Flaw;
use super::body::checksum;

const DATABASE: u8 = 1;
const DELETED: u8 = 2;
const PAGES: u8 = 3;
const END: u8 = 4;

const WHOLE: u8 = 0;
const PATCH: u8 = 1;

/// The maximum number of bytes of images in one item, as in one follow event.
const IMAGE_BYTES_MAX: usize = 256 << 10;

const MALFORMED: Flaw = Flaw::Damaged("its content is malformed");

/// The position and the time of an entry.
pub type EntryEnd = (Position, CommitTime);

pub const END_BYTES: usize = 4 * 8 + 4;

/// The payload of a record.
pub fn encode_record(ends: &[EntryEnd], items: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + ends.len() * END_BYTES + items.len());
    push_length(&mut out, ends.len());
    for (position, time) in ends {
        let words =
            [position.term, position.index, time.latest_us, time.latest_us.wrapping_sub(time.earliest_us)];
        out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        out.extend(position.check.to_le_bytes());
    }
    out.extend_from_slice(items);
    out
}

/// Decodes the start of a record's payload. The items follow.
pub fn decode_ends(payload: &mut Reader<'_>, history: u64) -> Result<Vec<EntryEnd>, Flaw> {
    let count = payload.u32("count")? as usize;
    let mut table = Reader::new(payload.take("ends", count.checked_mul(END_BYTES).ok_or(MALFORMED)?)?);
    let decode = |_| {
        let term = table.u64("term")?;
        let index = table.u64("index")?;
        let latest_us = table.u64("time")?;
        let doubt_us = table.u64("doubt")?;
        let time = CommitTime { earliest_us: latest_us.wrapping_sub(doubt_us), latest_us };
        Ok((Position { history, term, index, check: table.u32("check")? }, time))
    };
    (0..count).map(decode).collect()
}

pub fn push_database(out: &mut Vec<u8>, name: &[u8], page_size: u32, page_count: Option<u32>) {
    out.push(DATABASE);
    out.extend_from_slice([page_size, page_count.unwrap_or(0)].map(u32::to_le_bytes).as_flattened());
    push_length(out, name.len());
    out.extend_from_slice(name);
}

pub fn push_deleted(out: &mut Vec<u8>, name: &[u8]) {
    out.push(DELETED);
    push_length(out, name.len());
    out.extend_from_slice(name);
}

/// Begins an item of `count` pages: call [`push_page`] for each.
pub fn push_pages(out: &mut Vec<u8>, count: usize) {
    out.push(PAGES);
    push_length(out, count);
}

/// Adds a page, as a patch if its previous image is known and that is shorter.
pub fn push_page(out: &mut Vec<u8>, page: u32, image: &[u8], previous: Option<&[u8]>) {
    out.extend(page.to_le_bytes());
    let start = out.len();
    if let Some(previous) = previous {
        out.push(PATCH);
        out.extend(short_checksum(image));
        for range in diff::ranges(previous, image) {
            for number in [range.len(), range.start] {
                out.extend(u16::try_from(number).unwrap_or(0).to_le_bytes());
            }
            out.extend_from_slice(image.part(range));
        }
        out.extend(0u16.to_le_bytes());
        // This also rules out a range of 65,536 bytes, whose length would not fit its field.
        if out.len() - start < image.len() {
            return;
        }
        out.truncate(start);
    }
    out.push(WHOLE);
    out.extend_from_slice(image);
}

pub fn push_end(out: &mut Vec<u8>) {
    out.push(END);
}

fn push_length(out: &mut Vec<u8>, length: usize) {
    out.extend(u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
}

fn short_checksum(image: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = checksum(image).to_le_bytes();
    [a, b, c, d]
}

/// A page as it is stored.
pub enum StoredPage<'a> {
    Whole(&'a [u8]),
    /// The checksum of the new image, and the changed bytes with their offsets.
    Patch([u8; 4], Vec<(usize, &'a [u8])>),
}

pub enum Item<'a> {
    Database {
        name: &'a [u8],
        page_size: u32,
        page_count: Option<u32>,
    },
    Deleted {
        name: &'a [u8],
    },
    Pages {
        page_size: usize,
        pages: Vec<(u32, StoredPage<'a>)>,
    },
    /// An entry or a copy is complete.
    End,
}

impl Item<'_> {
    /// Converts an item other than `End` to its event. `previous` reads a page's old image into a buffer; its error
    /// is the outer one of the result.
    pub fn into_event(
        self,
        mut previous: impl FnMut(u32, &mut [u8]) -> io::Result<()>,
    ) -> io::Result<Result<FollowEvent, Flaw>> {
        let (page_size, pages) = match self {
            Self::Database { name, page_size, page_count } => {
                return Ok(Ok(FollowEvent::Database { name: name.to_vec(), page_size, page_count }));
            }
            Self::Deleted { name } => return Ok(Ok(FollowEvent::Deleted { name: name.to_vec() })),
            Self::End => return Ok(Err(MALFORMED)),
            Self::Pages { page_size, pages } => (page_size, pages),
        };
        let mut images = vec![0; pages.len() * page_size];
        for ((number, page), image) in pages.iter().zip(images.chunks_exact_mut(page_size)) {
            match page {
                StoredPage::Whole(whole) => image.copy_from_slice(whole),
                StoredPage::Patch(stated, ranges) => {
                    previous(*number, image)?;
                    for (start, bytes) in ranges {
                        if let Some(to) = image.get_mut(*start..start + bytes.len()) {
                            to.copy_from_slice(bytes);
                        }
                    }
                    if short_checksum(image) != *stated {
                        return Ok(Err(Flaw::Damaged("it changes a page that has other content")));
                    }
                }
            }
        }
        Ok(Ok(FollowEvent::Pages(PageImages { numbers: pages.iter().map(|page| page.0).collect(), images })))
    }
}

/// Decodes the items of one record, through all its parts.
#[derive(Default)]
pub struct Decoder {
    /// The page size of the database that was named last.
    page_size: Option<usize>,
}

impl Decoder {
    pub fn item<'a>(&mut self, items: &mut Reader<'a>) -> Result<Item<'a>, Flaw> {
        let name = |items: &mut Reader<'a>| {
            items.u32("length").and_then(|length| items.take("name", length as usize))
        };
        match (items.u8("kind")?, self.page_size.take()) {
            (DATABASE, _) => {
                let page_size = items.u32("page size")?;
                let page_count = Some(items.u32("page count")?).filter(|count| *count > 0);
                if !page_size.is_power_of_two() || !(512..=65536).contains(&page_size) {
                    return Err(MALFORMED);
                }
                self.page_size = Some(page_size as usize);
                Ok(Item::Database { name: name(items)?, page_size, page_count })
            }
            (DELETED, _) => Ok(Item::Deleted { name: name(items)? }),
            (PAGES, Some(page_size)) => {
                self.page_size = Some(page_size);
                let count =
                    Some(items.u32("count")? as usize).filter(|count| *count <= IMAGE_BYTES_MAX / page_size);
                let pages = (0..count.ok_or(MALFORMED)?).map(|_| page(items, page_size));
                Ok(Item::Pages { page_size, pages: pages.collect::<Result<_, _>>()? })
            }
            (END, _) => Ok(Item::End),
            _ => Err(MALFORMED),
        }
    }
}

fn page<'a>(items: &mut Reader<'a>, page_size: usize) -> Result<(u32, StoredPage<'a>), Flaw> {
    match (items.u32("page")?, items.u8("form")?) {
        (number @ 1.., WHOLE) => Ok((number, StoredPage::Whole(items.take("image", page_size)?))),
        (number @ 1.., PATCH) => {
            let stated = items.array("checksum")?;
            let mut ranges = Vec::new();
            let mut end = 0;
            while let length @ 1.. = usize::from(items.u16("length")?) {
                let start = usize::from(items.u16("start")?);
                if start < end || start + length > page_size {
                    return Err(MALFORMED);
                }
                end = start + length;
                ranges.push((start, items.take("range", length)?));
            }
            Ok((number, StoredPage::Patch(stated, ranges)))
        }
        _ => Err(MALFORMED),
    }
}
