//! Load: replaces all pages of a database in one transaction.
//!
//! Even clients without permission to write pages may load a database, so the structure of the file is checked here.
//! That gives them no more power than `writable_schema` does, which is why defensive mode refuses both.

use std::sync::Arc;

use dqlite_formats::btree::{Pages, header};

use super::pages::{commit_failure, denied, no_version, read};
use crate::base::limits::CLIENT_REQUEST_BYTES_MAX;
use crate::base::{CommitId, PageNo};
use crate::codec::client::load::{self, LoadRequest};
use crate::codec::client::{Failure, failure};
use crate::pages::{Changes, Database, PAGE_NO_MAX, Page};
use crate::session::Reply;
use crate::vfs::{ClientFile, add_images};

/// The largest file that fits a request beside its other fields.
const REQUEST_BYTES_MAX: u64 = CLIENT_REQUEST_BYTES_MAX - (1 << 20);

/// The pages of a file that have arrived. They need no write lock.
#[derive(Debug)]
pub(super) struct Loading {
    id: CommitId,
    pages: Changes,
}

/// Runs the request in the transaction that `file` has begun, and ends the transaction. A failure discards `loading`.
pub(super) fn load(
    file: &mut ClientFile,
    loading: &mut Option<Box<Loading>>,
    request: LoadRequest,
    defensive: bool,
) -> Result<Reply, Failure> {
    let before = loading.take();
    let loaded = check_allowed(file, &request, defensive).and_then(|()| {
        let Some(images) = &request.file else { return Ok(()) };
        let so_far = add(before, &request, images, file.control().database())?;
        if request.is_last() {
            return replace(file, *so_far);
        }
        *loading = Some(so_far);
        Ok(())
    });
    file.end();
    loaded.and_then(|()| read(file, &[]))
}

fn check_allowed(file: &mut ClientFile, request: &LoadRequest, defensive: bool) -> Result<(), Failure> {
    let database = Arc::clone(file.control().database());
    if defensive && !database.takes_pages() {
        let text =
            "the leader runs in defensive mode, which refuses files as it refuses writes to the schema table";
        return Err(Failure::new(failure::REQUEST_TYPE.code, text));
    }
    database.check_writable().map_err(denied)?;
    let (max, member) = database.transaction_max();
    if request.bytes > max {
        let reason = format!(
            "member {member} runs the C library or release 11, and takes no larger transaction; upgrade that member"
        );
        return Err(load::too_large(request.bytes, max, &reason));
    }
    let (max, reason) = match request.offset {
        Some(_) => (u64::from(PAGE_NO_MAX) * u64::from(database.page_size()), "no database is larger"),
        None => (REQUEST_BYTES_MAX, "one request takes no more, so upgrade this client"),
    };
    if request.bytes > max {
        return Err(load::too_large(request.bytes, max, reason));
    }
    let old = file.version().ok_or_else(no_version)?;
    let first = old.read(PageNo(1)).map_err(|_| failure::UNREADABLE)?;
    if !request.replace && first.is_some_and(|first| header::has_schema(first.as_slice())) {
        return Err(load::has_tables());
    }
    Ok(())
}

/// Adds the pages of a request to those before it.
fn add(
    before: Option<Box<Loading>>,
    request: &LoadRequest,
    images: &[u8],
    database: &Database,
) -> Result<Box<Loading>, Failure> {
    let size = database.page_size();
    let offset = request.offset.unwrap_or(0);
    let before = before.filter(|before| before.id == request.id && offset > 0);
    let mut loading =
        before.unwrap_or_else(|| Box::new(Loading { id: request.id, pages: Changes::default() }));
    let count = loading.pages.n_pages;
    let expected = u64::from(count) * u64::from(size);
    if offset != expected {
        return Err(load::invalid(format_args!("expected the offset {expected}, found {offset}")));
    }
    if (offset == 0 && header::page_size(images) != Some(size)) || !images.len().is_multiple_of(size as usize)
    {
        return Err(load::invalid(format_args!("expected an SQLite file with whole pages of {size} bytes")));
    }
    add_images(&mut loading.pages, database, (count + 1..).map(PageNo), images).map_err(commit_failure)?;
    loading.pages.n_pages += u32::try_from(images.len() / size as usize).unwrap_or(0);
    Ok(loading)
}

fn replace(file: &mut ClientFile, Loading { id, mut pages }: Loading) -> Result<(), Failure> {
    let mut first = pages.first().map(|first| first.as_slice().to_vec()).unwrap_or_default();
    check(&pages, &first).map_err(|text| load::invalid(format_args!("the file is damaged: {text}")))?;
    header::set_page_count(&mut first, pages.n_pages);
    // Use a new cookie: the file's own may equal the one under which an open connection has cached the old
    // schema.
    let cookie = file.version().ok_or_else(no_version)?.schema_cookie();
    header::set_schema_cookie(&mut first, cookie.wrapping_add(1));
    crate::pages::page1::check_written(&first, pages.n_pages).map_err(load::invalid)?;
    pages.insert(PageNo(1), Page::from_slice(&first));
    file.control().database().declare_replacement(file.control().who());
    file.commit_changes(id, pages).map_err(commit_failure)
}

/// Checks that the pages make a database.
fn check(pages: &Changes, first: &[u8]) -> Result<(), String> {
    let read = |no| {
        let page = pages.read(PageNo(no)).map_err(|error| error.to_string())?;
        Ok(page.map(|page| page.shared()).unwrap_or_default())
    };
    let size = u32::try_from(first.len()).unwrap_or(0);
    header::check(first)?;
    dqlite_formats::btree::check(Pages { count: pages.n_pages, size, read: &read }).map(drop)
}
