//! Converts a commit whose page size differs from the database's, or whose pages have reserved bytes.
//!
//! The backup API and VACUUM copy their source byte by byte over a file, whatever its pages were before. Such a commit
//! has the whole database, so its b-trees can be repacked without asking the leader for a page.

use std::sync::Arc;

use dqlite_formats::btree::{Checked, Pages, header};

use super::writes::Writes;
use crate::base::error::{VfsError, code};
use crate::session::ChangedPages;

/// Repacks the database into pages of `page_size` bytes, and returns it with a notice for the user. `None` if
/// no conversion is needed.
pub fn convert(writes: &Writes, page_size: u32) -> Result<Option<(Writes, String)>, VfsError> {
    let Some(first) = writes.first() else { return Ok(None) };
    // If this is not a database, leave it to the leader to refuse it.
    let Some(size) = header::page_size(first) else { return Ok(None) };
    let reserved = header::reserved_bytes(first);
    if (size, reserved) == (page_size, 0) {
        return Ok(None);
    }
    // After a VACUUM, SQLite assumes the new size until its next read: `sqlite3_serialize` would read beyond its pages.
    if writes.is_vacuum() && size != page_size {
        let text = format!(
            "expected a page size of {page_size}, found {size}: VACUUM uses the size that was last set on any database \
             of the connection. Set PRAGMA page_size={page_size} first"
        );
        return Err(VfsError::new(code::IOERR, text));
    }
    let change = format!(
        "from a page size of {size} with {reserved} reserved bytes per page to the cluster's {page_size} with none"
    );
    let read = |page| read(writes, page_size, size, page);
    let source = Pages { count: header::page_count(first).unwrap_or(0), size, read: &read };
    let mut pages = ChangedPages::default();
    let mut code = code::IOERR;
    let mut write = |page, image: &[u8]| {
        pages.insert(page, image).map_err(|error| {
            code = error.code;
            error.text
        })
    };
    // Check first that the last page exists, because the page count determines the size of an allocation.
    read(source.count.max(1))
        .and_then(|_| dqlite_formats::btree::repack(source, page_size, &mut write))
        .map_err(|text| VfsError::new(code, format!("the database cannot be converted {change}: {text}")))?;
    let n_pages = pages.last().unwrap_or(0);
    Ok(Some((Writes::new(n_pages, pages), format!("the database is converted {change}"))))
}

/// Reads a page of `size` bytes from the file that `writes` holds in chunks of `part_size` bytes.
fn read(writes: &Writes, part_size: u32, size: u32, page: u32) -> Checked<Arc<[u8]>> {
    let start = u64::from(page.saturating_sub(1)) * u64::from(size);
    let part_size = u64::from(part_size);
    let mut image = Vec::with_capacity(size as usize);
    while image.len() < size as usize {
        let offset = start + image.len() as u64;
        let number = u32::try_from(offset / part_size + 1).unwrap_or(u32::MAX);
        let part = writes.get(number).map_err(|error| error.text)?.unwrap_or_default();
        let rest = usize::try_from(offset % part_size).ok().and_then(|within| part.get(within..));
        let bytes =
            rest.and_then(|rest| rest.get(..rest.len().min(size as usize))).filter(|it| !it.is_empty());
        image.extend_from_slice(bytes.ok_or_else(|| format!("expected page {page}, found none"))?);
    }
    Ok(image.into())
}
