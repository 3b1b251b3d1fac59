//! Check of a database's b-trees. Its rules hold for every database that SQLite has written, whatever its release,
//! schema and extensions. SQLite's own checks need a schema that they can read and evaluate, and complain of harmless
//! things too.

use crate::btree::record::Root;
use crate::btree::walk::Walk;
use crate::btree::{Checked, Pages, unlike};

/// Checks all pages of a database. Returns how many have no use, which only wastes room: a table that is deleted
/// from the schema by hand leaves such.
///
/// # Errors
/// The first damage.
pub fn check(pages: Pages<'_>) -> Checked<usize> {
    let (mut walk, roots) = read_schema(pages)?;
    for root in roots {
        walk.tree(page_number(root)?, &mut |_, record| record.check())?;
    }
    Ok(walk.unused())
}

/// Whether the schema table is sound, but names a root page that does not exist, is free, or is named twice. That is
/// what a wrong edit through `writable_schema` leaves.
pub fn has_wrong_root(pages: Pages<'_>) -> bool {
    read_schema(pages).is_ok_and(|(mut walk, roots)| {
        roots.into_iter().any(|root| page_number(root).and_then(|root| walk.mark(root, 1)).is_err())
    })
}

/// Checks the freelist and the schema table. Returns the walk so far, and the root pages of all other trees.
pub(crate) fn read_schema(pages: Pages<'_>) -> Checked<(Walk<'_>, Vec<i64>)> {
    let mut walk = Walk::new(pages)?;
    let mut roots = Vec::new();
    walk.free_list()?;
    walk.tree(1, &mut |_, record| {
        if let Root::Page(root) = record.root()? {
            roots.push(root);
        }
        Ok(())
    })?;
    Ok((walk, roots))
}

pub(crate) fn page_number(root: i64) -> Checked<u32> {
    u32::try_from(root).map_err(|_| unlike(1, "page numbers in the schema", root))
}
