//! A consumer that knows a database from its changes alone, and checks that each one fits.

use std::collections::{BTreeMap, BTreeSet};

use dqlite_changes::{Change, RowChange, SchemaChange, Value};
use rusqlite::Connection;
use rusqlite::types::ValueRef;

/// A row's rowid, or else the values of its key as text.
type Key = (Option<i64>, String);

#[derive(Debug, Default, PartialEq)]
pub struct Content {
    /// The CREATE statements, by kind and name.
    schema: BTreeMap<(String, String), String>,
    tables: BTreeMap<String, Rows>,
    /// The columns of the PRIMARY KEY of each table. Only SQLite's content has them.
    primary_keys: BTreeMap<String, Vec<usize>>,
}

#[derive(Debug, Default, PartialEq)]
struct Rows {
    columns: Vec<String>,
    by_key: BTreeMap<Key, Vec<Value>>,
}

#[derive(Default)]
pub struct Mirror {
    content: Content,
    /// The rows that the current commit has changed, with the values of those that it has only deleted.
    changed: BTreeMap<(String, Key), Option<Vec<Value>>>,
    /// The table and the old and new values of each rowid that has both, and whether one update gave them.
    replaced: Vec<(String, [Vec<Value>; 2], bool)>,
    /// For each table, the rank of the last kind of change in the current commit.
    ranks: BTreeMap<String, u8>,
}

impl Mirror {
    pub fn apply(&mut self, change: Change<'_>) {
        match change {
            Change::Row(row) => self.apply_row(row),
            Change::Schema(schema) => self.apply_schema(schema),
        }
    }

    /// Ends a commit, and compares the result with what SQLite returns.
    pub fn commit(&mut self, expected: &Content, context: &str) {
        for (table, [old, new], is_update) in self.replaced.drain(..) {
            let is_same = expected.primary_keys[&table].iter().all(|column| old[*column] == new[*column]);
            assert_eq!(
                is_update, is_same,
                "an update exactly for one key in {table}: {old:?} {new:?}: {context}"
            );
        }
        self.changed.clear();
        self.ranks.clear();
        assert_eq!(self.content.schema, expected.schema, "{context}");
        assert!(self.content.tables.keys().eq(expected.tables.keys()), "{context}");
        for ((name, found), expected) in self.content.tables.iter().zip(expected.tables.values()) {
            assert_eq!(found.columns, expected.columns, "{name}: {context}");
            assert_eq!(found.by_key.len(), expected.by_key.len(), "{name}: {context}");
            for (found, expected) in found.by_key.iter().zip(&expected.by_key) {
                assert_eq!(found, expected, "{name}: {context}");
            }
        }
    }

    fn apply_row(&mut self, RowChange { table, rowid, old, new }: RowChange<'_>) {
        assert_ne!(old, new, "an update changes something");
        let rank = u8::from(new.is_some()) + u8::from(old.is_none());
        let last = self.ranks.insert(table.name().to_owned(), rank);
        assert!(last <= Some(rank), "deletions, updates, insertions");
        let Rows { columns, by_key: rows } =
            self.content.tables.get_mut(table.name()).expect("the table exists");
        let key = |values: &[Value]| key(rowid, table.key(), columns, values);
        if let Some(old) = old {
            assert_eq!(rows.remove(&key(old)).as_deref(), Some(old), "the old row of {}", table.name());
        }
        if let Some(new) = new {
            assert_eq!(rows.insert(key(new), new.to_vec()), None, "a new key in {}", table.name());
        }
        let row = (table.name().to_owned(), key(old.or(new).unwrap()));
        let earlier = self.changed.insert(row, if new.is_none() { old.map(<[Value]>::to_vec) } else { None });
        let is_reused = matches!(earlier, Some(Some(_))) && rowid.is_some();
        assert!(earlier.is_none() || is_reused, "one change a row in {}: {old:?} {new:?}", table.name());
        if let (Some(before), Some(new), Some(_)) = (earlier.flatten().as_deref().or(old), new, rowid) {
            self.replaced.push((table.name().to_owned(), [before.to_vec(), new.to_vec()], !is_reused));
        }
    }

    fn apply_schema(&mut self, SchemaChange { old, new, origins }: SchemaChange<'_>) {
        let mut rows = Rows::default();
        if let Some(old) = old {
            let sql = self.content.schema.remove(&(old.kind().to_owned(), old.name().to_owned()));
            assert_eq!(sql.as_deref(), Some(old.sql()));
            if old.table().is_some() {
                rows = self.content.tables.remove(old.name()).unwrap();
                self.changed.retain(|(table, _), _| table != old.name());
            }
        }
        let Some(new) = new else {
            return assert!(rows.by_key.is_empty(), "a dropped table is emptied first");
        };
        let name = (new.kind().to_owned(), new.name().to_owned());
        assert_eq!(self.content.schema.insert(name, new.sql().to_owned()), None);
        let Some(table) = new.table() else { return };
        rows.columns = table.columns().iter().map(|column| column.name().to_owned()).collect();
        for row in rows.by_key.values_mut() {
            let columns = origins.iter().zip(table.columns());
            *row = columns
                .map(|(origin, column)| origin.map_or(column.default(), |at| &row[at]).clone())
                .collect();
        }
        assert_eq!(self.content.tables.insert(new.name().to_owned(), rows), None);
    }
}

fn key(rowid: Option<i64>, columns: &[usize], names: &[String], values: &[Value]) -> Key {
    let mut text = String::new();
    if rowid.is_none() {
        for (_, column) in columns.iter().map(|column| (&names[*column], column)).collect::<BTreeSet<_>>() {
            match &values[*column] {
                Value::Text(bytes) => text += &String::from_utf8_lossy(bytes),
                other => text += &format!("{other:?}"),
            }
            text.push('|');
        }
    }
    (rowid, text)
}

/// What SQLite returns for the objects of these tables, or of all. Virtual columns that need `secret` or
/// `backwards` are left out.
pub fn select_all(database: &Connection, tables: &[String]) -> Content {
    let mut content = Content::default();
    let sql = "SELECT type, name, tbl_name, sql, rootpage FROM sqlite_master WHERE name NOT LIKE 'sqlite%'";
    let mut objects = database.prepare(sql).unwrap();
    let objects =
        objects.query_map([], |row| <(String, String, String, String, u32)>::try_from(row)).unwrap();
    for (kind, name, table, sql, root) in objects.map(Result::unwrap) {
        if tables.is_empty() || tables.iter().any(|wanted| wanted.eq_ignore_ascii_case(&table)) {
            if kind == "table" && root != 0 {
                let (rows, key) = select_rows(database, &name, &sql);
                content.tables.insert(name.clone(), rows);
                content.primary_keys.insert(name.clone(), key);
            }
            content.schema.insert((kind, name), sql);
        }
    }
    content
}

fn select_rows(database: &Connection, table: &str, definition: &str) -> (Rows, Vec<usize>) {
    let has_rowids = !definition.contains("WITHOUT ROWID");
    let mut rows = Rows::default();
    let mut key_columns = Vec::new();
    database
        .pragma(None, "table_xinfo", table, |column| {
            if column.get::<_, u32>("pk")? > 0 {
                key_columns.push(rows.columns.len());
            }
            let name: String = column.get("name")?;
            let is_virtual = column.get::<_, u32>("hidden")? == 2;
            if !(is_virtual && (name == "opaque" || definition.contains("backwards"))) {
                rows.columns.push(name);
            }
            Ok(())
        })
        .unwrap();
    let quote = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    let columns = rows.columns.iter().map(|name| quote(name)).collect::<Vec<_>>().join(",");
    let sql = format!(
        "SELECT {columns}, {} FROM {} NOT INDEXED",
        if has_rowids { "_rowid_" } else { "NULL" },
        quote(table)
    );
    let mut query = database.prepare(&sql).unwrap();
    let mut found = query.query([]).unwrap();
    while let Some(row) = found.next().unwrap() {
        let values = (0..rows.columns.len()).map(|column| match row.get_ref_unwrap(column) {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(integer) => Value::Integer(integer),
            ValueRef::Real(real) => Value::Real(real),
            ValueRef::Text(text) => Value::Text(text.to_vec()),
            ValueRef::Blob(blob) => Value::Blob(blob.to_vec()),
        });
        let values: Vec<_> = values.collect();
        let key = key(row.get_unwrap(values.len()), &key_columns, &rows.columns, &values);
        assert_eq!(rows.by_key.insert(key, values), None);
    }
    (rows, key_columns)
}
