//! Matches the objects and columns of the new schema with those of the old one.
//!
//! Pages do not show which statements ran, so the match is inferred from the two schemas. It affects which changes
//! are reported, but not their net effect: a table or column that is not recognised is dropped and created.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Catalog, SchemaObject};
use crate::table::{Column, Table};

/// An object before and after a commit.
pub struct Pair<'a> {
    pub old: Option<&'a SchemaObject>,
    pub new: Option<&'a SchemaObject>,
    /// For each new column, the index of the matching old one.
    pub origins: Vec<Option<usize>>,
}

impl<'a> Pair<'a> {
    pub fn new(old: Option<&'a SchemaObject>, new: Option<&'a SchemaObject>) -> Self {
        let tables = old.and_then(SchemaObject::table).zip(new.and_then(SchemaObject::table));
        Self { old, new, origins: tables.map(|(old, new)| origins(old, new)).unwrap_or_default() }
    }

    /// Whether the object's name, table or SQL has changed.
    pub fn is_schema_change(&self) -> bool {
        let text = |object: &'a SchemaObject| (object.name(), object.table_name(), object.sql());
        self.old.map(text) != self.new.map(text)
    }
}

/// For each object of the new catalog, the index of the matching old one.
pub fn predecessors(old: &Catalog, new: &Catalog) -> Vec<Option<usize>> {
    let gone = old.objects().iter().enumerate().filter(|(_, object)| new.find(object).is_none());
    let mut gone: BTreeMap<u32, usize> =
        gone.filter_map(|(index, object)| Some((object.tree()?.root, index))).collect();
    let table_at = |index: usize| old.objects().get(index)?.table();
    let objects = new.objects().iter();
    objects
        .map(|object| match (old.find(object), object.table()) {
            (Some(index), Some(table)) => has_same_key(table_at(index)?, table).then_some(index),
            (Some(index), None) => table_at(index).is_none().then_some(index),
            // A renamed table keeps its root page and its columns.
            (None, Some(table)) => {
                let index = gone.remove(&object.tree()?.root)?;
                let before = table_at(index)?;
                let is_renamed =
                    before.columns().iter().map(Column::name).eq(table.columns().iter().map(Column::name));
                (is_renamed && has_same_key(before, table)).then_some(index)
            }
            (None, None) => None,
        })
        .collect()
}

/// Whether an unchanged record is an unchanged row, as after ADD COLUMN or RENAME. Otherwise all rows are compared.
pub fn has_same_records(old: &Table, new: &Table) -> bool {
    if old.definition() == new.definition() {
        return true;
    }
    let origins = origins(old, new);
    let is_continued = |(index, before): (usize, &Column)| {
        let is_same =
            |after: &Column| (before.storage(), before.default()) == (after.storage(), after.default());
        origins.get(index) == Some(&Some(index)) && new.columns().get(index).is_some_and(is_same)
    };
    !new.has_computed_columns() && old.columns().iter().enumerate().all(is_continued)
}

/// Whether rows have the same identity and order in both tables.
fn has_same_key(old: &Table, new: &Table) -> bool {
    let origins = origins(old, new);
    let origin = |column: &usize| origins.get(*column).copied().flatten();
    let key = new.key().iter().map(origin);
    let indexed_key: BTreeSet<_> = new.indexed_key().iter().map(origin).collect();
    let has_same_text = old.definition().encoding == new.definition().encoding || new.sortings().is_empty();
    key.eq(old.key().iter().copied().map(Some))
        && indexed_key.into_iter().eq(old.indexed_key().iter().copied().map(Some))
        && old.sortings() == new.sortings()
        && has_same_text
}

/// Matches each new column with the old one of the same name. Failing that, a vanished column with the same
/// position and type counts as renamed.
fn origins(old: &Table, new: &Table) -> Vec<Option<usize>> {
    if old.definition() == new.definition() {
        return (0..new.columns().len()).map(Some).collect();
    }
    let named =
        |table: &Table, like: &Column| table.columns().iter().position(|column| column.name() == like.name());
    let columns = new.columns().iter().enumerate();
    columns
        .map(|(index, column)| {
            named(old, column).or_else(|| {
                let before = old.columns().get(index)?;
                (named(new, before).is_none() && before.declared_type() == column.declared_type())
                    .then_some(index)
            })
        })
        .collect()
}
