//! Copy of a database with another page size. Each tree is copied record by record in its stored order, so indexes
//! keep their order under any collation, and rows keep their rowids.

use crate::btree::build::{Builder, Output};
use crate::btree::header::{self, put};
use crate::btree::layout::Layout;
use crate::btree::record::Root;
use crate::btree::walk::{Walk, page_number, read_schema};
use crate::btree::{Checked, Pages, WritePage};

/// Writes the database with pages of `page_size` bytes, none of them reserved, and without free pages. It is checked
/// on the way, as by [`check`](crate::btree::check()). The page that SQLite locks is not written.
///
/// # Errors
/// The first damage, or an error of `write`.
pub fn repack(pages: Pages<'_>, page_size: u32, write: &mut WritePage<'_>) -> Checked<()> {
    let (mut walk, old_roots) = read_schema(pages)?;
    let mut out = Output::new(Layout::new(page_size, 0, walk.has_map())?, write);
    // Auto-vacuum needs the roots before all other pages.
    let roots = old_roots.iter().map(|_| out.allocate()).collect::<Checked<Vec<_>>>()?;
    for (old, new) in old_roots.into_iter().zip(&roots) {
        let mut tree = Builder::default();
        let is_table = walk.tree(page_number(old)?, &mut |rowid, record| {
            record.check()?;
            tree.add(&mut out, rowid, &record.to_vec())
        })?;
        let image = tree.finish(&mut out, *new, is_table)?;
        out.write_root(*new, &image)?;
    }
    let mut first = copy_schema(pages, &mut out, &roots)?;
    put(&mut first, 0, walk.first().get(..header::BYTES).ok_or("expected a header in page 1")?);
    // 65536 is written as 1.
    header::set_page_size(&mut first, page_size);
    put(&mut first, header::RESERVED, &[0]);
    put(&mut first, header::FIRST_TRUNK, &[0; 4]);
    put(&mut first, header::FREE_PAGES, &[0; 4]);
    if walk.has_map() {
        put(&mut first, header::LARGEST_ROOT, &roots.last().unwrap_or(&1).to_be_bytes());
    }
    out.finish(first)
}

/// Copies the schema table with the new root pages. Returns page 1, without the database header.
fn copy_schema(pages: Pages<'_>, out: &mut Output<'_, '_>, roots: &[u32]) -> Checked<Vec<u8>> {
    let mut tree = Builder::default();
    let mut roots = roots.iter();
    Walk::new(pages)?.tree(1, &mut |rowid, record| {
        let row = match record.root()? {
            Root::None => record.to_vec(),
            Root::Page(_) => record.with_root(*roots.next().ok_or("the schema has changed meanwhile")?)?,
            Root::NoInteger => return Err("expected an integer as root page, found another type".to_owned()),
        };
        tree.add(out, rowid, &row)
    })?;
    tree.finish(out, 1, true)
}
