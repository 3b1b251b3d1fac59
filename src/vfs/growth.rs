//! Growth check: a commit must not claim a size far beyond what it writes.
//!
//! Pages that were never written cost nothing in the log, but snapshots and dumps hold all of them. SQLite leaves out
//! only pages that a transaction has allocated and freed again. It lists those in trunk pages of the freelist, which it
//! does write, with 4 bytes for each.

use crate::base::PageNo;
use crate::pages::{CommitDenied, Version};

/// The size of a commit that changes these pages of `base` and ends with `n_pages`, in bytes. New pages count whether
/// they are written or not.
///
/// # Errors
/// The written pages could not list the others.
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
