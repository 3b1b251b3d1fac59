//! A table's columns, and how a stored record becomes the row that a SELECT returns.

use rusqlite::Statement;

use crate::cursor::Entry;
use crate::order::{Collation, Sorting};
use crate::record::{Encoding, Value};
use crate::scratch::{self, Definition, Description, Probe, Writer};
use crate::{Error, Result};

/// An ordinary table, as opposed to a view or a virtual table.
#[derive(Debug)]
pub struct Table {
    definition: Definition,
    columns: Vec<Column>,
    key: Vec<usize>,
    /// The columns of a PRIMARY KEY that the table has in addition to its hidden rowid.
    indexed_key: Vec<usize>,
    /// The sort order of each key column of a WITHOUT ROWID table.
    sortings: Vec<Sorting>,
    /// For each field of a record, the value that it has where the record is too short.
    defaults: Vec<Value>,
    /// Computes the virtual columns, if there are any.
    probe: Option<Probe>,
}

/// A column of a [`Table`].
#[derive(Debug)]
pub struct Column {
    name: String,
    declared_type: String,
    default: Value,
    storage: Storage,
}

/// Where a column's value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    /// The INTEGER PRIMARY KEY, whose field holds NULL.
    Rowid,
    Field(usize),
    /// The field of a column with REAL affinity, which may hold a whole number as an integer.
    RealField(usize),
    /// A virtual generated column.
    Computed,
}

impl Column {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The type as the definition has it; empty without one.
    pub fn declared_type(&self) -> &str {
        &self.declared_type
    }

    /// The value in rows that were written before the column was added.
    pub fn default(&self) -> &Value {
        &self.default
    }

    pub(crate) fn storage(&self) -> Storage {
        self.storage
    }
}

impl Table {
    pub fn name(&self) -> &str {
        &self.definition.name
    }

    /// The columns of `SELECT *`, without virtual ones that need a function or collation of the writing program.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The columns that identify a row: the INTEGER PRIMARY KEY, or the primary key of a WITHOUT ROWID table. Empty
    /// if a hidden rowid identifies the rows.
    pub fn key(&self) -> &[usize] {
        &self.key
    }

    pub(crate) fn parse(definition: Definition) -> Result<Self> {
        let name = definition.name.clone();
        let table = definition.describe().and_then(|description| Self::new(definition, &description));
        table.map_err(|error| unreadable(&name, &error))
    }

    fn new(definition: Definition, description: &Description) -> rusqlite::Result<Self> {
        let Description { columns: declared, fields: indexed, has_key_index } = description;
        let in_key = || indexed.iter().filter(|field| field.is_key);
        let numbers = |wanted: fn(&scratch::Declared) -> bool| {
            (0..).zip(declared).filter(|(_, column)| wanted(column)).map(|(number, _)| number).collect()
        };
        let (stored, key): (Vec<usize>, Vec<usize>) = match (indexed.is_empty(), has_key_index) {
            (true, true) => (numbers(|column| !column.is_virtual), Vec::new()),
            (true, false) => (numbers(|column| !column.is_virtual), numbers(|column| column.is_in_key)),
            (false, _) => (
                indexed.iter().map(|field| field.column).collect(),
                in_key().map(|field| field.column).collect(),
            ),
        };
        let sortings = in_key().map(|field| Sorting {
            collation: Collation::named(&field.collation),
            is_descending: field.is_descending,
        });
        let sortings: Vec<_> = sortings.collect();
        let needs_probe = declared.iter().any(|column| column.has_default || column.is_virtual);
        let probe =
            if needs_probe { Some(Probe::new(&definition, stored.len(), sortings.len())?) } else { None };
        let can_select = |name: &str| probe.as_ref().is_some_and(|probe| probe.select(name).is_ok());

        let defaults = vec![Value::Null; stored.len()];
        let mut table = Self {
            definition,
            columns: Vec::new(),
            key: Vec::new(),
            indexed_key: Vec::new(),
            sortings,
            defaults,
            probe: None,
        };
        let mut kept = Vec::new();
        for (number, column) in declared.iter().enumerate() {
            let storage = match stored.iter().position(|stored| *stored == number) {
                Some(_) if indexed.is_empty() && key == [number] => Storage::Rowid,
                Some(field) if has_real_affinity(&column.declared_type) => Storage::RealField(field),
                Some(field) => Storage::Field(field),
                // Without the collation of the key, SQLite cannot open the table.
                None if table.has_known_order() && can_select(&column.name) => Storage::Computed,
                None => continue,
            };
            let name = column.name.clone();
            let declared_type = column.declared_type.clone();
            if key.is_empty() && column.is_in_key {
                table.indexed_key.push(table.columns.len());
            }
            table.columns.push(Column { name, declared_type, default: Value::Null, storage });
            kept.push(number);
        }
        table.key = key.iter().filter_map(|key| kept.iter().position(|number| number == key)).collect();
        if let Some(probe) = probe {
            table.read_defaults(&probe)?;
            if table.has_computed_columns() {
                table.probe = Some(probe);
            }
        }
        Ok(table)
    }

    /// Gets the defaults of the columns by having SQLite read the shortest possible record.
    fn read_defaults(&mut self, probe: &Probe) -> rusqlite::Result<()> {
        for sorting in &self.sortings {
            if let Collation::Other(name) = &sorting.collation {
                probe.pretend_collation(name)?;
            }
        }
        for column in &mut self.columns {
            if let Storage::Field(field) | Storage::RealField(field) = column.storage
                && field >= self.sortings.len().max(1)
                && let Some(default) = self.defaults.get_mut(field)
            {
                column.default = self.definition.fetch(&mut probe.select(&column.name)?)?;
                default.clone_from(&column.default);
            }
        }
        Ok(())
    }

    pub(crate) fn definition(&self) -> &Definition {
        &self.definition
    }

    pub(crate) fn indexed_key(&self) -> &[usize] {
        &self.indexed_key
    }

    /// Empty for a table with rowids.
    pub(crate) fn sortings(&self) -> &[Sorting] {
        &self.sortings
    }

    pub(crate) fn has_known_order(&self) -> bool {
        !self.sortings.iter().any(|sorting| matches!(sorting.collation, Collation::Other(_)))
    }

    pub(crate) fn has_computed_columns(&self) -> bool {
        self.columns.iter().any(|column| column.storage == Storage::Computed)
    }

    pub(crate) fn reader(&self) -> Result<RowReader<'_>> {
        let computed = self.probe.as_ref().map(|probe| {
            let columns = self.columns.iter().filter(|column| column.storage == Storage::Computed);
            Ok((
                probe.writer()?,
                columns.map(|column| probe.select(&column.name)).collect::<rusqlite::Result<_>>()?,
            ))
        });
        Ok(RowReader {
            table: self,
            computed: computed.transpose().map_err(|error| unreadable(self.name(), &error))?,
        })
    }
}

/// Decodes the rows of one table.
pub(crate) struct RowReader<'a> {
    table: &'a Table,
    /// The probe's writer, and a query for each virtual column.
    computed: Option<(Writer<'a>, Vec<Statement<'a>>)>,
}

impl RowReader<'_> {
    pub fn read(&mut self, entry: &Entry<'_>) -> Result<Vec<Value>> {
        let Table { columns, defaults, definition, .. } = self.table;
        let mut fields = decode_text(entry.fields(defaults.len())?, definition.encoding);
        fields.extend_from_slice(defaults.get(fields.len()..).unwrap_or_default());
        let mut computed = Vec::new().into_iter();
        if let Some((writer, queries)) = &mut self.computed {
            writer.write(entry.rowid(), &fields).map_err(|error| unreadable(&definition.name, &error))?;
            // A column that was added later may fail for an old row, as `json_extract` does. The row still counts.
            let values = queries.iter_mut().map(|query| definition.fetch(query).unwrap_or(Value::Null));
            computed = values.collect::<Vec<_>>().into_iter();
        }
        let mut take =
            |field: usize| fields.get_mut(field).map(|value| std::mem::replace(value, Value::Null));
        let values = columns.iter().map(|column| match column.storage {
            Storage::Rowid => entry.rowid().map(Value::Integer),
            Storage::Field(field) => take(field),
            Storage::RealField(field) => take(field).map(|value| match value {
                Value::Integer(whole) => Value::Real(whole as f64),
                other => other,
            }),
            Storage::Computed => computed.next(),
        });
        Ok(values.map(|value| value.unwrap_or(Value::Null)).collect())
    }
}

/// Converts the text among stored fields to UTF-8.
pub(crate) fn decode_text(mut fields: Vec<Value>, encoding: Encoding) -> Vec<Value> {
    for field in &mut fields {
        if let Value::Text(text) = field {
            *text = encoding.decode(std::mem::take(text));
        }
    }
    fields
}

/// SQLite's rule, in which the earlier words win: FLOATING POINT is an integer type.
fn has_real_affinity(declared_type: &str) -> bool {
    let declared = declared_type.to_ascii_uppercase();
    let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
    !has(&["INT", "CHAR", "CLOB", "TEXT", "BLOB"]) && has(&["REAL", "FLOA", "DOUB"])
}

fn unreadable(table: &str, error: &rusqlite::Error) -> Error {
    Error::Definition { table: table.to_owned(), reason: error.to_string() }
}
