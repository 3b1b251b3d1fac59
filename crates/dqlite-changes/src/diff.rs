//! The changed rows of one table: a merge of its old and its new tree, in key order.
//!
//! Both cursors reach the same kept subtrees in the same order, so only the rows between those are compared.
//!
//! There is one pass for each kind of change that the table has. Deletions come first, so that a consumer's unique
//! index has let go of a value before another row takes it.
//!
//! SQLite reuses hidden rowids, and a migration that copies a table renumbers them. So two rows with one rowid and
//! different primary keys are a deletion and an insertion.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};

use crate::cursor::{Cursor, Entry, Item};
use crate::order;
use crate::owners::Owners;
use crate::pairing::Pair;
use crate::record::Value;
use crate::state::{State, Tree};
use crate::table::Table;
use crate::{Change, Error, Result, RowChange, Sink, damaged};

/// A table in one state.
#[derive(Clone, Copy)]
struct Side<'a> {
    state: &'a State<'a>,
    tree: Tree,
    table: &'a Table,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pass {
    Deletions,
    Updates,
    Insertions,
}

/// Takes an old row, a new row, or two with one key that may differ.
type Visit<'v> = dyn FnMut(Option<&Entry<'_>>, Option<&Entry<'_>>) -> Result<()> + 'v;

/// Passes on the changed rows of a pair of objects, if these are tables.
pub fn rows(
    pair: &Pair<'_>,
    states: [Option<&State<'_>>; 2],
    owners: &Owners,
    sink: &mut Sink<'_>,
) -> Result<()> {
    let [old, new] = [(pair.old, states[0]), (pair.new, states[1])]
        .map(|(object, state)| Some(Side { state: state?, tree: object?.tree()?, table: object?.table()? }));
    let Some(Side { table, .. }) = new.or(old) else { return Ok(()) };
    if old.zip(new).is_some_and(|(old, new)| old.tree.root == new.tree.root && owners.is_kept(new.tree.root))
    {
        return Ok(());
    }
    let merge = Merge::new(old, new, owners)?;
    let mut old_rows = old.map(|side| side.table.reader()).transpose()?;
    let mut new_rows = new.map(|side| side.table.reader()).transpose()?;
    let mut passes = BTreeSet::from([Pass::Deletions]);
    while let Some(pass) = passes.pop_first() {
        // The first pass finds out which others are needed.
        let mut is_due = |kind: Pass| {
            if kind > pass {
                passes.insert(kind);
            }
            kind == pass
        };
        merge.run(&mut |before, after| {
            let is_read = match (before, after) {
                (Some(_), Some(_)) => !table.indexed_key().is_empty() || is_due(Pass::Updates),
                (Some(_), None) => is_due(Pass::Deletions),
                (None, _) => is_due(Pass::Insertions),
            };
            if !is_read {
                return Ok(());
            }
            let mut old = before.zip(old_rows.as_mut()).map(|(entry, rows)| rows.read(entry)).transpose()?;
            if new.is_some() {
                old = old.map(|values| migrate(values, &pair.origins, table));
            }
            let new = after.zip(new_rows.as_mut()).map(|(entry, rows)| rows.read(entry)).transpose()?;
            let (old, new) = match (old.as_deref(), new.as_deref()) {
                (Some(old), Some(new))
                    if table.indexed_key().iter().all(|at| old.get(*at) == new.get(*at)) =>
                {
                    if old != new && is_due(Pass::Updates) { (Some(old), Some(new)) } else { (None, None) }
                }
                (old, new) => {
                    let deleted = if old.is_some() && is_due(Pass::Deletions) { old } else { None };
                    let inserted = if new.is_some() && is_due(Pass::Insertions) { new } else { None };
                    (deleted, inserted)
                }
            };
            if old.is_none() && new.is_none() {
                return Ok(());
            }
            let rowid = before.or(after).and_then(Entry::rowid);
            sink(Change::Row(RowChange { table, rowid, old, new })).map_err(Error::Sink)
        })?;
    }
    Ok(())
}

/// An old row with the columns of the new table.
fn migrate(mut old: Vec<Value>, origins: &[Option<usize>], table: &Table) -> Vec<Value> {
    let columns = origins.iter().zip(table.columns());
    columns
        .map(|(origin, column)| match origin.and_then(|origin| old.get_mut(origin)) {
            Some(value) => std::mem::replace(value, Value::Null),
            None => column.default().clone(),
        })
        .collect()
}

struct Merge<'a> {
    old: Option<Side<'a>>,
    new: Option<Side<'a>>,
    owners: &'a Owners,
    /// For a table with an unknown collation: the fingerprints of the keys outside the kept subtrees of the new tree.
    /// An old row that is not among them was deleted, and all others come in the same order on both sides.
    new_keys: Option<HashSet<u64>>,
}

impl<'a> Merge<'a> {
    fn new(old: Option<Side<'a>>, new: Option<Side<'a>>, owners: &'a Owners) -> Result<Self> {
        let mut merge = Self { old, new, owners, new_keys: None };
        if let Some((_, Side { table, .. })) = old.zip(new).filter(|(_, new)| !new.table.has_known_order()) {
            let mut cursor = merge.cursor(new);
            let mut keys = HashSet::new();
            loop {
                match cursor.next()? {
                    Item::Row(entry) => {
                        keys.insert(order::fingerprint(entry.key(table.sortings().len())?));
                    }
                    Item::Kept(_) => {}
                    Item::End => break,
                }
            }
            merge.new_keys = Some(keys);
        }
        Ok(merge)
    }

    fn cursor(&self, side: Option<Side<'a>>) -> Cursor<'a> {
        Cursor::new(side.map(|side| (side.state, side.tree)), self.owners)
    }

    fn run(&self, visit: &mut Visit<'_>) -> Result<()> {
        let mut old_cursor = self.cursor(self.old);
        let mut new_cursor = self.cursor(self.new);
        let mut old = old_cursor.next()?;
        let mut new = new_cursor.next()?;
        loop {
            let order = match (&old, &new) {
                (Item::End, Item::End) => return Ok(()),
                (Item::Kept(a), Item::Kept(b)) if a == b => Ordering::Equal,
                (Item::Row(a), Item::Row(b)) if self.is_untouched(a, b)? => Ordering::Equal,
                (Item::Row(a), Item::Row(b)) => {
                    let order = self.compare(a, b)?;
                    match order {
                        Ordering::Less => visit(Some(a), None)?,
                        Ordering::Equal => visit(Some(a), Some(b))?,
                        Ordering::Greater => visit(None, Some(b))?,
                    }
                    order
                }
                (Item::Row(a), _) => visit(Some(a), None).map(|()| Ordering::Less)?,
                (_, Item::Row(b)) => visit(None, Some(b)).map(|()| Ordering::Greater)?,
                (Item::Kept(page), _) | (_, Item::Kept(page)) => {
                    return Err(damaged(*page, "unchanged pages in their order", "another"));
                }
            };
            if order.is_le() {
                old = old_cursor.next()?;
            }
            if order.is_ge() {
                new = new_cursor.next()?;
            }
        }
    }

    /// Whether two cells are known to hold the same row, without reading overflow pages.
    fn is_untouched(&self, old: &Entry<'_>, new: &Entry<'_>) -> Result<bool> {
        if old.rowid() != new.rowid()
            || self.old.map(|side| side.tree.id) != self.new.map(|side| side.tree.id)
        {
            return Ok(false);
        }
        let payload = old.payload()?;
        Ok(payload == new.payload()? && payload.overflow.is_none_or(|first| self.owners.is_kept(first)))
    }

    fn compare(&self, old: &Entry<'_>, new: &Entry<'_>) -> Result<Ordering> {
        let Some(Side { table, state, .. }) = self.new.filter(|side| !side.tree.has_rowids) else {
            return Ok(old.rowid().cmp(&new.rowid()));
        };
        let count = table.sortings().len();
        let old = old.key(count)?;
        let new = new.key(count)?;
        Ok(match &self.new_keys {
            None => order::compare(table.sortings(), old, new, state.encoding()),
            Some(_) if old == new => Ordering::Equal,
            Some(keys) if keys.contains(&order::fingerprint(old)) => Ordering::Greater,
            Some(_) => Ordering::Less,
        })
    }
}
