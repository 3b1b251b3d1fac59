//! Write set: a connection's changed pages, on top of the version that it pinned.

use std::collections::BTreeMap;

use libsqlite3_sys as ffi;

use super::main_file::Code;
use crate::base::{PageNo, Part};
use crate::pages::{Changes, CommitDenied, PAGE_NO_MAX, Page, Version, page1, pending_page};

/// The page at a file offset, and the offset within it; no page when the number is beyond SQLite's.
pub(super) fn locate(offset: u64, page_size: u32) -> (Option<PageNo>, usize) {
    debug_assert!(page_size.is_power_of_two());
    // Every page fetch calls this, so a division would be measurably slower than a shift.
    let bits = page_size.trailing_zeros();
    let no = u32::try_from((offset >> bits) + 1).ok().filter(|no| *no <= PAGE_NO_MAX).map(PageNo);
    (no, usize::try_from(offset & ((1 << bits) - 1)).unwrap_or_default())
}

/// Fills `out` from within one page; returns whether the page exists.
///
/// # Errors
/// The page cannot be read.
pub(super) fn fill(
    version: &Version,
    writes: Option<&Changes>,
    no: Option<PageNo>,
    within: usize,
    out: &mut [u8],
) -> Result<bool, Code> {
    let n_pages = writes.map_or(version.n_pages(), |writes| writes.n_pages);
    let Some(no) = no.filter(|no| no.0 <= n_pages) else {
        out.fill(0);
        return Ok(false);
    };
    let written = writes.map_or(Ok(None), |writes| writes.read(no));
    if let Some(page) = written.map_err(|_| ffi::SQLITE_IOERR_READ)? {
        // Page 1 too is returned to SQLite as SQLite wrote it.
        copy(&page, within, out);
    } else if let Some(page) = version.read(no).map_err(|_| ffi::SQLITE_IOERR_READ)? {
        match no {
            PageNo(1) => page1::present(page.as_slice(), version.counter(), within, out),
            _ => copy(&page, within, out),
        }
    } else {
        out.fill(0);
    }
    Ok(true)
}

fn copy(page: &Page, within: usize, out: &mut [u8]) {
    out.copy_from_slice(page.as_slice().part(within..within + out.len()));
}

/// A write set that changes nothing yet.
pub(super) fn untouched(pin: &Version) -> Changes {
    Changes::new(BTreeMap::new(), pin.n_pages())
}

/// Makes the write set reach up to page `to`. Pages of the base that were truncated earlier in this transaction come
/// back as zeros.
pub(super) fn grow(writes: &mut Changes, pin: &Version, to: u32) {
    let returning = writes.n_pages.saturating_add(1)..=to.min(pin.n_pages());
    for no in returning.map(PageNo).filter(|no| *no != pending_page(pin.page_size())) {
        writes.insert(no, Page::zeroed(pin.page_size()));
    }
    writes.n_pages = writes.n_pages.max(to);
}

/// The size of a commit that changes these pages of `base` and ends with `n_pages`, in bytes. New pages count whether
/// they are written or not.
///
/// A commit must not claim a size far beyond what it writes.
///
/// Pages that were never written cost nothing in the log, but snapshots and dumps hold all of them. SQLite leaves out
/// only pages that a transaction has allocated and freed again. It lists those in trunk pages of the freelist, which it
/// does write, with 4 bytes for each.
///
/// # Errors
/// There are more unwritten pages than the written ones could list as free.
pub(super) fn commit_bytes(
    base: &Version,
    n_pages: u32,
    pages: impl Iterator<Item = PageNo>,
) -> Result<u64, CommitDenied> {
    let mut written = 0_u64;
    let mut unwritten = u64::from(n_pages.saturating_sub(base.n_pages()));
    for no in pages {
        written += 1;
        unwritten = unwritten.saturating_sub(u64::from(no.0 > base.n_pages()));
    }
    let page_size = u64::from(base.page_size());
    let max = written * (page_size / 4);
    if unwritten > max {
        return Err(CommitDenied::Unwritten { found: unwritten, max });
    }
    Ok((written + unwritten) * page_size)
}
