//! The decoder: takes a database from state to state, and reports the differences in their order.

use std::collections::BTreeMap;

use crate::catalog::{Catalog, SchemaObject};
use crate::owners::Owners;
use crate::pairing::{self, Pair};
use crate::state::{FileImage, PageSource, State, Tree};
use crate::{Change, Error, Result, SchemaChange, Sink, diff};

/// Follows one database through its commits.
pub struct Decoder {
    /// `None` after an error, which leaves the tracker between two states.
    tracker: Option<Tracker>,
}

impl Decoder {
    /// Reads the followed tables of a database once. These are the ones named in `tables`, in any case, whenever they
    /// exist; or all, if `tables` is empty.
    ///
    /// # Errors
    /// If the database is damaged or cannot be read.
    pub fn new(state: &dyn PageSource, tables: &[String]) -> Result<Self> {
        Self::start(state, tables, None)
    }

    /// Like [`Decoder::new`], and reports the schema and the rows as if one commit had created them.
    ///
    /// # Errors
    /// As for [`Decoder::decode`].
    pub fn with_content(state: &dyn PageSource, tables: &[String], sink: &mut Sink<'_>) -> Result<Self> {
        Self::start(state, tables, Some(sink))
    }

    fn start(state: &dyn PageSource, tables: &[String], sink: Option<&mut Sink<'_>>) -> Result<Self> {
        let mut tracker = Tracker { tables: tables.to_vec(), ..Tracker::default() };
        tracker.advance(&FileImage(&[]), state, &mut std::iter::empty(), sink)?;
        Ok(Self { tracker: Some(tracker) })
    }

    /// Reports the changes of a commit, or of several. `before` is the state that the decoder saw last. `written` has
    /// the numbers of all pages that differ, in any order, and may have others.
    ///
    /// # Errors
    /// If the database is damaged or cannot be read, or the sink fails. The changes so far are then incomplete, and
    /// the decoder is of no more use.
    pub fn decode(
        &mut self,
        before: &dyn PageSource,
        after: &dyn PageSource,
        written: impl IntoIterator<Item = u32>,
        sink: &mut Sink<'_>,
    ) -> Result<()> {
        let mut tracker = self.tracker.take().ok_or(Error::Failed)?;
        tracker.advance(before, after, &mut written.into_iter(), Some(sink))?;
        self.tracker = Some(tracker);
        Ok(())
    }

    /// The followed objects in the state that the decoder saw last.
    pub fn schema(&self) -> &[SchemaObject] {
        self.tracker.as_ref().map_or(&[], |tracker| tracker.catalog.objects())
    }
}

/// The old and the new state. A database without pages has none.
type States<'a> = [Option<&'a State<'a>>; 2];

#[derive(Default)]
struct Tracker {
    tables: Vec<String>,
    owners: Owners,
    /// The tree of the schema table.
    schema: Option<Tree>,
    catalog: Catalog,
    /// The index in the catalog for each tree's ID.
    by_tree: BTreeMap<u32, usize>,
    last_tree_id: u32,
}

impl Tracker {
    fn advance(
        &mut self,
        before: &dyn PageSource,
        after: &dyn PageSource,
        written: &mut dyn Iterator<Item = u32>,
        sink: Option<&mut Sink<'_>>,
    ) -> Result<()> {
        let old = State::open(before)?;
        let new = State::open(after)?;
        let states = [old.as_ref(), new.as_ref()];
        let alike = old.as_ref().zip(new.as_ref()).filter(|(old, new)| old.has_format_of(new));
        let touched = self.owners.begin(written.filter(|page| *page != 1), after.page_count());
        let has_same_schema = alike.is_some_and(|(old, new)| old.schema_root() == new.schema_root())
            && self.schema.is_some_and(|schema| !touched.contains(&schema.id));
        if !has_same_schema {
            return self.change_schema(states, alike.is_some(), sink);
        }
        let objects = touched.iter().filter_map(|id| self.catalog.objects().get(*self.by_tree.get(id)?));
        let pairs: Vec<_> = objects.map(|object| Pair::new(Some(object), Some(object))).collect();
        move_pages(&mut self.owners, &pairs, states)?;
        sink.map_or(Ok(()), |sink| report(&pairs, states, &self.owners, sink))
    }

    /// Reads the whole schema again. A table whose records still mean the same keeps its tree's ID, and so its pages.
    fn change_schema(
        &mut self,
        states: States<'_>,
        has_same_format: bool,
        sink: Option<&mut Sink<'_>>,
    ) -> Result<()> {
        if let (Some(old), Some(schema)) = (states[0], self.schema.take()) {
            self.owners.release(old, schema)?;
        }
        let before = std::mem::take(&mut self.catalog);
        if let Some(new) = states[1] {
            let schema = Tree { id: next_id(&mut self.last_tree_id), root: 1, has_rowids: true };
            self.owners.claim(new, schema)?;
            let is_followed = |name: &str| {
                self.tables.is_empty() || self.tables.iter().any(|table| table.eq_ignore_ascii_case(name))
            };
            self.catalog = Catalog::read((new, schema), &self.owners, &before, is_followed)?;
            self.schema = Some(schema);
        }
        let predecessors = pairing::predecessors(&before, &self.catalog);
        let mut dropped: Vec<_> = before.objects().iter().map(Some).collect();
        let continued: Vec<_> = predecessors.iter().map(|index| dropped.get_mut((*index)?)?.take()).collect();
        self.by_tree.clear();
        for (index, (new, old)) in self.catalog.objects_mut().iter_mut().zip(&continued).enumerate() {
            let Some(table) = new.table() else { continue };
            let same = old.filter(|old| {
                has_same_format && old.table().is_some_and(|old| pairing::has_same_records(old, table))
            });
            let id = same
                .and_then(SchemaObject::tree)
                .map_or_else(|| next_id(&mut self.last_tree_id), |tree| tree.id);
            new.set_tree_id(id);
            self.by_tree.insert(id, index);
        }
        // Indexes, views and triggers are dropped before their tables, and created after them.
        let mut pairs: Vec<_> = dropped.into_iter().flatten().map(|old| Pair::new(Some(old), None)).collect();
        pairs.extend(
            continued.into_iter().zip(self.catalog.objects()).map(|(old, new)| Pair::new(old, Some(new))),
        );
        pairs.sort_by_key(|pair| match pair.new {
            None => (0, pair.old.is_some_and(|old| old.kind() == "table")),
            Some(new) => (1, new.kind() != "table"),
        });
        move_pages(&mut self.owners, &pairs, states)?;
        sink.map_or(Ok(()), |sink| report(&pairs, states, &self.owners, sink))
    }
}

fn next_id(last: &mut u32) -> u32 {
    *last = last.checked_add(1).unwrap_or(1);
    *last
}

/// Transfers page ownership from the old trees to the new ones. This detects damaged links before any change is
/// reported.
fn move_pages(owners: &mut Owners, pairs: &[Pair<'_>], [old, new]: States<'_>) -> Result<()> {
    for (state, tree) in pairs.iter().filter_map(|pair| new.zip(pair.new?.tree())) {
        owners.claim(state, tree)?;
    }
    for (state, tree) in pairs.iter().filter_map(|pair| old.zip(pair.old?.tree())) {
        owners.release(state, tree)?;
    }
    owners.finish(new.map_or(0, State::page_count))
}

fn report(pairs: &[Pair<'_>], states: States<'_>, owners: &Owners, sink: &mut Sink<'_>) -> Result<()> {
    for pair in pairs.iter().filter(|pair| pair.new.is_none()) {
        diff::rows(pair, states, owners, sink)?;
    }
    for Pair { old, new, origins } in pairs.iter().filter(|pair| pair.is_schema_change()) {
        sink(Change::Schema(SchemaChange { old: *old, new: *new, origins })).map_err(Error::Sink)?;
    }
    for pair in pairs.iter().filter(|pair| pair.new.is_some()) {
        diff::rows(pair, states, owners, sink)?;
    }
    Ok(())
}
