//! Copies the databases of a snapshot to the files of an export.
//!
//! A stream of pages is read twice: only its end shows to which page each image belongs. Both passes verify it.

use std::cell::{Cell, RefCell};
use std::io::BufReader;
use std::sync::Arc;

use super::Failure;
use super::output::Output;
use crate::base::{PageAddress, PageNo, SLOT_BYTES, slot_offset};
use crate::disk::{Disk, RealDisk};
use crate::format::names::PAGES;
use crate::format::page_table::PageTable;
use crate::format::recovery::SnapshotFiles;
use crate::format::snapshot::{DataForm, SnapshotDatabase, unchecked};
use crate::storage::loader::{KeepPage, LoadedPage, read_snapshot};
use crate::storage::snapshots::data_form;

const CHUNK_BYTES: usize = 256 << 10;

/// How thoroughly a snapshot is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Both of its files must be intact.
    Checked,
    /// It is enough that a database can be found in it.
    Unchecked,
}

/// The position of an image in the stream, from 1. Page tables are read by [`copy_table`], not through this.
#[derive(Clone, Copy)]
struct Ordinal(u64);

impl LoadedPage for Ordinal {
    fn held(_: Arc<[u8]>) -> Self {
        Self(0)
    }

    fn evicted(_: PageAddress) -> Option<Self> {
        None
    }
}

/// Copies the databases that the output wants.
pub(super) fn copy(
    disk: &mut RealDisk,
    files: &SnapshotFiles,
    trust: Trust,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let damaged = |text: &dyn std::fmt::Display| Failure::Source(format!("{}: {text}", files.data));
    let form = disk.open(&files.data).and_then(|file| data_form(disk, &file));
    if form.map_err(|error| damaged(&error))? == DataForm::Table {
        let bytes = disk.read_all(&files.data).map_err(|error| damaged(&error))?;
        return copy_table(disk, PageTable::decode(&bytes).map_err(|error| damaged(&error))?, output);
    }
    let count = Cell::new(0);
    let number = |_| Ok(Ordinal(count.replace(count.get() + 1) + 1));
    let (mut databases, is_whole) = decode(disk, files, trust, &number)?;
    databases.iter().for_each(|database| output.note_database(&database.name, database.n_pages));
    databases.retain(|database| output.wants(&database.name));
    databases.iter().try_for_each(|it| output.begin(&it.name, it.page_size, it.n_pages))?;
    if !is_whole {
        let what = if output.only_name().is_some() { "the database is" } else { "further databases are" };
        output.note_lack(format!("{}: {what} not in the part that can be read", files.data));
    }
    if databases.is_empty() {
        return Ok(());
    }
    let mut order: Vec<(&SnapshotDatabase<Ordinal>, u32)> =
        databases.iter().flat_map(|it| (0..it.n_pages).map(move |at| (it, at))).collect();
    let ordinal = |(database, at): &(&SnapshotDatabase<Ordinal>, u32)| {
        database.pages.get(*at as usize).map(|ordinal| ordinal.0)
    };
    // The images of a WAL come after the others.
    order.sort_unstable_by_key(ordinal);
    let copying = RefCell::new((order.into_iter().peekable(), 0, output, Ok(())));
    let again = decode(disk, files, trust, &|image| {
        let (wanted, seen, output, written) = &mut *copying.borrow_mut();
        *seen += 1;
        if let Some((database, at)) = wanted.next_if(|page| ordinal(page) == Some(*seen)) {
            *written = output.write(&database.name, PageNo(at + 1), &image);
        }
        // An error ends the reading.
        if written.is_ok() { Ok(()) } else { Err(String::new()) }
    });
    let (mut wanted, _, _, written) = copying.into_inner();
    written.and(again)?;
    wanted.next().map_or(Ok(()), |_| Err(damaged(&"it has changed while it was read")))
}

/// One pass over a stream of pages. Returns its databases, and whether those are all.
fn decode<P: LoadedPage>(
    disk: &mut RealDisk,
    files: &SnapshotFiles,
    trust: Trust,
    keep: &KeepPage<'_, P>,
) -> Result<(Vec<SnapshotDatabase<P>>, bool), Failure> {
    match trust {
        Trust::Checked => {
            let snapshot = read_snapshot(disk, files, keep).map_err(|error| Failure::Source(error.text))?;
            Ok((snapshot.databases, true))
        }
        Trust::Unchecked => {
            let file = disk
                .open(&files.data)
                .map_err(|error| Failure::Source(format!("{}: {error}", files.data)))?;
            let decoded = unchecked::decode(BufReader::with_capacity(CHUNK_BYTES, file), files.size, keep);
            Ok((decoded.databases, decoded.is_whole))
        }
    }
}

/// Each page in the page file has a checksum in the table, so the rest of that file does not matter.
fn copy_table(disk: &mut RealDisk, table: PageTable, output: &mut Output<'_>) -> Result<(), Failure> {
    let file = disk.open(PAGES).ok();
    let mut image = [0; SLOT_BYTES];
    for database in table.databases {
        let name = &database.name;
        output.note_database(name, database.n_pages());
        if !output.wants(name) {
            continue;
        }
        output.begin(name, database.page_size, database.n_pages())?;
        let mut numbers = (1..).map(PageNo);
        for (image, no) in database.images.iter().zip(&mut numbers) {
            output.write(name, no, image)?;
        }
        for (address, no) in database.addresses.into_iter().zip(numbers) {
            let Some(address) = address else { continue };
            let offset = slot_offset(address.slot());
            let read = file.as_ref().and_then(|file| disk.read_at(file, offset, &mut image).ok());
            if read == Some(SLOT_BYTES) && address.verify(&image).is_ok() {
                output.write(name, no, &image)?;
            } else {
                output.note_unreadable(name, no);
            }
        }
    }
    Ok(())
}
