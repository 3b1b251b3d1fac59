//! Page table: the data file of a snapshot whose pages are in the page file. The C library cannot read it.
//!
//! | Bytes | Content |
//! |---|---|
//! | 8, 8 | `DQLPLACE`; format 1 |
//! | 8, 8 | id of the page file; generation |
//! | 8 | number of databases; for each: |
//! | 8 n | its name, as in a payload |
//! | 8 | its page size |
//! | 8, ... | number of first pages whose images follow, and these: page 1, or all if they fit no slot |
//! | 8, 8 n | number of further pages, and the address of each; 0 for a page of zeros |
//! | 4 | checksum of all before |

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;

use super::{Class, FormatError};
use crate::base::crc::checksum;
use crate::base::{DecodeError, PageAddress, Reader, SLOT_BYTES, Writer};

/// The first bytes of a page table.
pub const MAGIC: [u8; 8] = *b"DQLPLACE";
const FORMAT: u64 = 1;

/// Bytes of a table for each page.
pub const ADDRESS_BYTES: usize = 8;

/// The smallest encoded database: its name, its page size and two page counts.
const DATABASE_BYTES_MIN: usize = 32;

/// Bytes that are encoded before they are written.
const CHUNK_BYTES: usize = 64 << 10;

/// The limit for images, and that for addresses, of one database. Their sum must fit in 32 bits.
const PAGES_MAX: u64 = (1 << 31) - 1;

/// A page table. `A` yields the addresses of one database, so a table that is being written need not be in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageTable<A = Vec<Option<PageAddress>>> {
    pub file_id: u64,
    pub generation: u64,
    pub databases: Vec<TableDatabase<A>>,
}

/// One database of a page table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableDatabase<A = Vec<Option<PageAddress>>> {
    pub name: Vec<u8>,
    pub page_size: u32,
    /// The first pages, one at least.
    pub images: Vec<Arc<[u8]>>,
    /// The pages after these; `None` for one of zeros.
    pub addresses: A,
}

impl TableDatabase {
    pub fn n_pages(&self) -> u32 {
        u32::try_from(self.images.len() + self.addresses.len()).unwrap_or(u32::MAX)
    }

    /// The page count, excluding pages beyond the size stated in page 1. Tables written by release 6 or earlier may
    /// list such pages, if the C library had shrunk the database.
    pub fn n_pages_in_use(&self) -> u32 {
        let stated = self.images.first().and_then(|first| dqlite_formats::btree::header::page_count(first));
        self.n_pages().min(stated.unwrap_or(u32::MAX))
    }
}

impl<A: IntoIterator<Item = Option<PageAddress>, IntoIter: ExactSizeIterator>> PageTable<A> {
    /// Writes the table.
    pub fn encode(self, mut out: impl Write) -> io::Result<()> {
        let mut chunk = Writer::new();
        let mut sum = 0;
        let mut write_from = |len: usize, chunk: &mut Writer| {
            if chunk.len() < len {
                return Ok(());
            }
            let chunk = std::mem::replace(chunk, Writer::with_capacity(len));
            sum = checksum(sum, chunk.as_slice());
            out.write_all(chunk.as_slice())
        };
        chunk.bytes(&MAGIC).u64(FORMAT).u64(self.file_id).u64(self.generation);
        chunk.u64(self.databases.len() as u64);
        for TableDatabase { name, page_size, images, addresses } in self.databases {
            chunk.text(&name).u64(page_size.into()).u64(images.len() as u64);
            for image in images {
                write_from(CHUNK_BYTES, chunk.bytes(&image))?;
            }
            let addresses = addresses.into_iter();
            chunk.u64(addresses.len() as u64);
            for address in addresses {
                write_from(CHUNK_BYTES, chunk.u64(address.map_or(0, PageAddress::to_bits)))?;
            }
        }
        write_from(0, &mut chunk)?;
        out.write_all(&sum.to_le_bytes())
    }
}

impl PageTable {
    /// Decodes a whole file.
    ///
    /// # Errors
    /// The defect; nothing of the table may be used then.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        decode(bytes).map_err(|error| error.within("page table: "))
    }

    /// The slots of all pages.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.databases.iter().flat_map(|database| &database.addresses).flatten().map(|address| address.slot())
    }
}

fn decode(bytes: &[u8]) -> Result<PageTable, FormatError> {
    let (covered, expected) = bytes.split_last_chunk().unwrap_or((&[], &[0; 4]));
    let expected = u32::from_le_bytes(*expected);
    let found = checksum(0, covered);
    if expected != found {
        return Err(FormatError::new(
            Class::Corrupt,
            format!("expected checksum {expected:08x}, found {found:08x}"),
        ));
    }
    let mut reader = Reader::new(covered);
    let magic = reader.take("magic", MAGIC.len())?;
    let format = reader.u64("format")?;
    if (magic, format) != (&MAGIC, FORMAT) {
        return Err(malformed(format!("expected format {FORMAT}, found {format}")));
    }
    let file_id = reader.u64("id of the page file")?;
    let generation = reader.u64("generation")?;
    let count = reader.count("number of databases", u64::MAX, DATABASE_BYTES_MIN)?;
    let databases = (0..count).map(|_| decode_database(&mut reader)).collect::<Result<Vec<_>, _>>()?;
    let mut names = BTreeSet::new();
    if let Some(twice) = databases.iter().find(|database| !names.insert(&database.name)) {
        return Err(malformed(format!("database '{}': found twice", String::from_utf8_lossy(&twice.name))));
    }
    match reader.rest().len() {
        0 => Ok(PageTable { file_id, generation, databases }),
        left => Err(malformed(format!("expected its end, found {left} bytes more"))),
    }
}

fn decode_database(reader: &mut Reader<'_>) -> Result<TableDatabase, FormatError> {
    let name = reader.text("database name")?.to_vec();
    let found = reader.u64("page size")?;
    let page_size =
        super::snapshot::valid_page_size(u32::try_from(found).unwrap_or(u32::MAX)).map_err(malformed)?;
    let count = reader.count("number of images", PAGES_MAX, page_size as usize)?;
    if count == 0 {
        return Err(malformed("expected the image of page 1, found none".to_owned()));
    }
    let images = (0..count).map(|_| reader.take("image", page_size as usize).map(Arc::from));
    let images = images.collect::<Result<_, _>>()?;
    let most = if page_size as usize == SLOT_BYTES { PAGES_MAX } else { 0 };
    let count = reader.count("number of addresses", most, ADDRESS_BYTES)?;
    let (words, _) = reader.take("addresses", count * ADDRESS_BYTES)?.as_chunks();
    let addresses = words.iter().map(|word| PageAddress::from_bits(u64::from_le_bytes(*word))).collect();
    Ok(TableDatabase { name, page_size, images, addresses })
}

fn malformed(text: String) -> FormatError {
    FormatError::new(Class::Malformed, text)
}

impl From<DecodeError> for FormatError {
    fn from(error: DecodeError) -> Self {
        malformed(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::{PageTable, TableDatabase};
    use crate::base::PageAddress;

    fn table(pages: u32) -> PageTable {
        let addresses = (0..pages).map(|slot| PageAddress::new(slot, &slot.to_le_bytes())).collect();
        let large =
            TableDatabase { name: b"a".to_vec(), page_size: 4096, images: vec![[1; 4096].into()], addresses };
        let images = vec![[2; 512].into(); 2];
        let small =
            TableDatabase { name: b"12345678".to_vec(), page_size: 512, images, addresses: Vec::new() };
        PageTable { file_id: 7, generation: 9, databases: vec![large, small] }
    }

    fn encoded(table: PageTable) -> Vec<u8> {
        let mut bytes = Vec::new();
        table.encode(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_table_takes_eight_bytes_for_each_page_and_comes_back() {
        let bytes = encoded(table(30_000));
        assert_eq!(bytes.len() - encoded(table(0)).len(), 8 * 30_000);
        assert!(PageTable::decode(&bytes) == Ok(table(30_000)));
        assert_eq!(table(4).slots().collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn no_flipped_bit_and_no_cut_goes_unnoticed() {
        let bytes = encoded(table(20));
        for at in (0..80).chain((80..bytes.len()).rev().step_by(13)) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            assert!(PageTable::decode(&flipped).is_err() && PageTable::decode(&bytes[..at]).is_err(), "{at}");
        }
    }

    #[test]
    fn impossible_databases_are_refused_though_the_checksum_is_right() {
        let refused = |change: fn(&mut TableDatabase)| {
            let mut table = table(3);
            change(&mut table.databases[1]);
            PageTable::decode(&encoded(table)).unwrap_err().text
        };
        assert_eq!(refused(|it| it.name = b"a".to_vec()), "page table: database 'a': found twice");
        assert_eq!(refused(|it| it.images.clear()), "page table: expected the image of page 1, found none");
        assert_eq!(
            refused(|it| it.addresses.push(None)),
            "page table: number of addresses: at most 0, found 1"
        );
        assert!(refused(|it| it.page_size = 0).contains("page size: expected a power of two"));
    }
}
