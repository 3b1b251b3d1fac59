//! Load: replaces all pages of a database in one transaction.
//!
//! Even clients without permission to write pages may load a database, so the structure of the file is checked here.
//! That gives them no more power than `writable_schema` does, which is why defensive mode refuses both.

use std::sync::Arc;

use dqlite_formats::btree::{Pages, header};

use super::pages::{commit_failure, denied, no_version, read};
use crate::base::PageNo;
use crate::base::limits::CLIENT_REQUEST_BYTES_MAX;
use crate::codec::client::load::{self, LoadRequest};
use crate::codec::client::{Failure, failure};
use crate::pages::Version;
use crate::session::Reply;
use crate::vfs::ClientFile;

/// The largest file that fits a request beside its other fields. It also ends before the page that SQLite locks.
const FILE_BYTES_MAX: u64 = CLIENT_REQUEST_BYTES_MAX - (1 << 20);

/// Runs the request in the transaction that `file` has begun, and ends the transaction.
pub(super) fn load(file: &mut ClientFile, request: LoadRequest, defensive: bool) -> Result<Reply, Failure> {
    let loaded = replace(file, request, defensive);
    file.end();
    loaded.and_then(|()| read(file, &[]))
}

fn replace(file: &mut ClientFile, request: LoadRequest, defensive: bool) -> Result<(), Failure> {
    let database = Arc::clone(file.control().database());
    if defensive && !database.takes_pages() {
        let text =
            "the leader runs in defensive mode, which refuses files as it refuses writes to the schema table";
        return Err(Failure::new(failure::REQUEST_TYPE.code, text));
    }
    database.check_writable().map_err(denied)?;
    let max = database.transaction_max().min(FILE_BYTES_MAX);
    if request.bytes > max {
        return Err(load::too_large(request.bytes, max));
    }
    let old = file.version().ok_or_else(no_version)?;
    let first = old.read(PageNo(1)).map_err(|_| failure::UNREADABLE)?;
    if !request.replace && first.is_some_and(|first| header::has_schema(first.as_slice())) {
        return Err(load::has_tables());
    }
    let Some(mut images) = request.file else { return Ok(()) };
    let n_pages = check(&images, &old).map_err(load::invalid)?;
    header::set_page_count(&mut images, n_pages);
    // Use a new cookie: the file's own may equal the one under which an open connection has cached the old
    // schema.
    header::set_schema_cookie(&mut images, old.schema_cookie().wrapping_add(1));
    drop(old);
    let numbers: Vec<_> = (1..=n_pages).map(PageNo).collect();
    database.declare_replacement(file.control().who());
    file.commit(request.id, n_pages, &numbers, &images).map_err(commit_failure)
}

/// Checks that the pages make a database that can replace `old`; returns their number.
fn check(images: &[u8], old: &Version) -> Result<u32, String> {
    let size = old.page_size();
    if header::page_size(images) != Some(size) || !images.len().is_multiple_of(size as usize) {
        return Err(format!("an SQLite file with whole pages of {size} bytes expected"));
    }
    let count = u32::try_from(images.len() / size as usize).unwrap_or(u32::MAX);
    let page = |no: u32| images.chunks_exact(size as usize).nth(no as usize - 1);
    let read = |no| Ok(Arc::from(page(no).unwrap_or_default()));
    let checked =
        header::check(images).and_then(|()| dqlite_formats::btree::check(Pages { count, size, read: &read }));
    checked.map(|_unused| count).map_err(|text| format!("the file is damaged: {text}"))
}
