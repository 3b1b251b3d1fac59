//! A cursor over the rows of a tree in key order. It skips *kept* subtrees: those that the commit has not changed.

use std::cell::OnceCell;
use std::rc::Rc;

use dqlite_formats::btree::{Node, Payload};

use crate::owners::Owners;
use crate::record::{self, Value};
use crate::state::{State, Tree};
use crate::{Error, Result, damaged};

/// What a cursor finds next.
pub enum Item<'a> {
    Row(Entry<'a>),
    /// The root of a subtree that the commit has not changed.
    Kept(u32),
    End,
}

/// A row that is not decoded yet.
pub struct Entry<'a> {
    state: &'a State<'a>,
    node: Rc<Node>,
    cell: usize,
    rowid: Option<i64>,
    key: OnceCell<Vec<Value>>,
}

impl Entry<'_> {
    pub fn rowid(&self) -> Option<i64> {
        self.rowid
    }

    pub fn payload(&self) -> Result<Payload<'_>> {
        let payload = self.node.cells.get(self.cell).map_or(Ok(None), |cell| self.node.payload(cell));
        payload.map_err(Error::Damaged)?.ok_or_else(|| damaged(self.node.number(), "a record", "none"))
    }

    /// The first `count` fields as they are stored, or all if the record has fewer.
    pub fn fields(&self, count: usize) -> Result<Vec<Value>> {
        record::fields(&self.state.record(self.payload()?)?, count).map_err(|text| {
            Error::Damaged(format!("page {}: cell {}: {text}", self.node.number(), self.cell))
        })
    }

    /// The key of a row in a WITHOUT ROWID table. One row may be compared with many, so the key is decoded once.
    pub fn key(&self, count: usize) -> Result<&[Value]> {
        if let Some(key) = self.key.get() {
            return Ok(key);
        }
        let key = self.fields(count)?;
        Ok(self.key.get_or_init(|| key))
    }
}

pub struct Cursor<'a> {
    /// `None` for a table that does not exist.
    place: Option<(&'a State<'a>, Tree)>,
    owners: &'a Owners,
    /// The page to enter next.
    below: Option<u32>,
    /// The pages from the root down, each with the index of its next cell.
    path: Vec<(Rc<Node>, usize)>,
    last_rowid: Option<i64>,
}

impl<'a> Cursor<'a> {
    /// `owners` must have claimed the tree, which shows that the tree has no loop.
    pub fn new(place: Option<(&'a State<'a>, Tree)>, owners: &'a Owners) -> Self {
        Self { place, owners, below: place.map(|(_, tree)| tree.root), path: Vec::new(), last_rowid: None }
    }

    pub fn next(&mut self) -> Result<Item<'a>> {
        let Some((state, tree)) = self.place else { return Ok(Item::End) };
        loop {
            while let Some(number) = self.below.take() {
                if self.owners.is_kept(number) {
                    return Ok(Item::Kept(number));
                }
                let node = state.node(tree, number, self.path.len())?;
                self.below = child(&node, 0);
                self.path.push((node, 0));
            }
            let Some((node, next)) = self.path.last_mut() else { return Ok(Item::End) };
            let Some(rowid) = node.cells.get(*next).map(|cell| cell.rowid) else {
                self.path.pop();
                continue;
            };
            *next += 1;
            self.below = child(node, *next);
            // The interior pages of a WITHOUT ROWID table hold rows too.
            if node.right.is_none() || !node.is_table {
                if let Some(rowid) = rowid
                    && self.last_rowid.replace(rowid).is_some_and(|last| last >= rowid)
                {
                    return Err(damaged(node.number(), "rowids in order", rowid));
                }
                let node = Rc::clone(node);
                let cell = *next - 1;
                return Ok(Item::Row(Entry { state, node, cell, rowid, key: OnceCell::new() }));
            }
        }
    }
}

/// The subtree before a cell, or after the last one.
fn child(node: &Node, cell: usize) -> Option<u32> {
    node.cells.get(cell).map_or(node.right, |cell| cell.child)
}
