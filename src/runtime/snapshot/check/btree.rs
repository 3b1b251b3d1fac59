//! The check of b-trees, for the pages of a snapshot.

use std::sync::Arc;

use dqlite_formats::btree::{Checked, Pages};

/// Reads one of the pages, which may be on disk.
pub type ReadPage<'a, P> = dyn Fn(&P) -> Checked<Arc<[u8]>> + 'a;

/// As [`dqlite_formats::btree::check`].
///
/// # Errors
/// The first damage: the page, what was expected there, and what was found.
pub fn check<P>(pages: &[P], page_size: u32, read: &ReadPage<'_, P>) -> Checked<usize> {
    with_pages(pages, page_size, read, dqlite_formats::btree::check)
}

/// As [`dqlite_formats::btree::has_wrong_root`].
pub fn has_wrong_root<P>(pages: &[P], page_size: u32, read: &ReadPage<'_, P>) -> bool {
    with_pages(pages, page_size, read, dqlite_formats::btree::has_wrong_root)
}

fn with_pages<P, T>(pages: &[P], size: u32, read: &ReadPage<'_, P>, work: fn(Pages<'_>) -> T) -> T {
    let read = |no: u32| pages.get((no as usize).wrapping_sub(1)).map_or_else(|| Ok(Arc::default()), read);
    work(Pages { count: u32::try_from(pages.len()).unwrap_or(u32::MAX), size, read: &read })
}

#[cfg(test)]
mod tests;
