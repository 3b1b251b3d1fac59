//! Scratch databases in memory, in which SQLite answers questions about one table's definition.
//!
//! The definition is never executed. It is put into the schema table, which SQLite loads as it loads any database's:
//! without evaluating anything, and without asking for collations and functions.
//!
//! To learn what a SELECT makes of a record, two plain tables share the root page of the defined one. A row that is
//! inserted into either is read back through the definition.

use dqlite_formats::text::sql_name;
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Result, Statement, params_from_iter};

use crate::record::{Encoding, Value, unescape};

/// The root pages of the two empty trees in a scratch database.
const ROWID_ROOT: u32 = 2;
const WITHOUT_ROWID_ROOT: u32 = 3;

/// A table's name and its CREATE statement, in a database with this encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    pub name: String,
    pub sql: String,
    /// The stored statement is not UTF-8: see [`crate::record::escape`].
    pub is_escaped: bool,
    pub encoding: Encoding,
}

/// A row of `PRAGMA table_xinfo`.
pub struct Declared {
    pub name: String,
    pub declared_type: String,
    pub has_default: bool,
    pub is_in_key: bool,
    /// A generated column that is not stored.
    pub is_virtual: bool,
}

/// A field of the records of a WITHOUT ROWID table: a row of `PRAGMA index_xinfo`.
pub struct Indexed {
    pub column: usize,
    pub is_descending: bool,
    pub collation: String,
    pub is_key: bool,
}

/// What SQLite's pragmas say about a table.
pub struct Description {
    pub columns: Vec<Declared>,
    /// Empty for a table with rowids.
    pub fields: Vec<Indexed>,
    /// A primary key without an index is the rowid.
    pub has_key_index: bool,
}

impl Definition {
    pub fn describe(&self) -> Result<Description> {
        let database = self.load(ROWID_ROOT, &[])?;
        let mut found = Description { columns: Vec::new(), fields: Vec::new(), has_key_index: false };
        database.pragma(None, "table_xinfo", &self.name, |row| {
            found.columns.push(Declared {
                name: row.get("name")?,
                declared_type: row.get("type")?,
                has_default: row.get_ref("dflt_value")? != ValueRef::Null,
                is_in_key: row.get::<_, u32>("pk")? > 0,
                is_virtual: row.get::<_, u32>("hidden")? == 2,
            });
            Ok(())
        })?;
        database.pragma(None, "index_xinfo", &self.name, |row| {
            found.fields.push(Indexed {
                column: row.get::<_, u16>("cid")?.into(),
                is_descending: row.get("desc")?,
                collation: row.get("coll")?,
                is_key: row.get("key")?,
            });
            Ok(())
        })?;
        database.pragma(None, "index_list", &self.name, |row| {
            found.has_key_index |= row.get::<_, String>("origin")? == "pk";
            Ok(())
        })?;
        if found.columns.is_empty() { Err(rusqlite::Error::QueryReturnedNoRows) } else { Ok(found) }
    }

    /// Runs a query of [`Probe::select`].
    pub fn fetch(&self, query: &mut Statement<'_>) -> Result<Value> {
        let value = query.query_row([], |row| {
            Ok(match row.get_ref(0)? {
                ValueRef::Null => Value::Null,
                ValueRef::Integer(integer) => Value::Integer(integer),
                ValueRef::Real(real) => Value::Real(real),
                ValueRef::Text(text) => Value::Text(text.to_vec()),
                ValueRef::Blob(blob) => Value::Blob(blob.to_vec()),
            })
        })?;
        Ok(if self.is_escaped { unescape(value) } else { value })
    }

    /// A database with this table, and plain ones with these names and columns, all at one root page.
    fn load(&self, root: u32, plain: &[(String, String)]) -> Result<Connection> {
        let database = Connection::open_in_memory()?;
        // Apple's SQLite begins in defensive mode, which ignores `writable_schema`.
        database.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
        database.pragma_update(None, "encoding", self.encoding.name())?;
        database.execute_batch(
            "PRAGMA auto_vacuum = NONE; CREATE TABLE a(x); CREATE TABLE b(x PRIMARY KEY) WITHOUT ROWID;
             PRAGMA writable_schema = ON; DELETE FROM sqlite_master",
        )?;
        let plain =
            plain.iter().map(|(name, columns)| (name, format!("CREATE TABLE {}{columns}", quote(name))));
        for (name, sql) in plain.chain([(&self.name, self.sql.clone())]) {
            database
                .execute("INSERT INTO sqlite_master VALUES('table', ?1, ?1, ?2, ?3)", (name, root, sql))?;
        }
        // A schema change that is rolled back makes every release of SQLite load the schema again.
        let unused = quote(&format!("unused {}", self.name));
        database.execute_batch(&format!(
            "PRAGMA writable_schema = OFF; BEGIN; CREATE TABLE {unused}(x); ROLLBACK"
        ))?;
        database.prepare("SELECT 1 FROM sqlite_master")?;
        Ok(database)
    }
}

/// A table that holds one record at a time.
#[derive(Debug)]
pub struct Probe {
    database: Connection,
    /// The quoted names of the defined table, and of the plain one with all its fields.
    table: String,
    whole: String,
    /// The statement that inserts a record, after its rowid if the table has one.
    insert: String,
}

impl Probe {
    /// The table starts with the shortest record possible: its key, or one field in a table with rowids.
    pub fn new(definition: &Definition, field_count: usize, key_count: usize) -> Result<Self> {
        let names = |count: usize| (0..count).map(|field| format!("f{field}")).collect::<Vec<_>>().join(",");
        let columns = |count: usize| match key_count {
            0 => format!("({})", names(count)),
            _ => format!("({}, PRIMARY KEY({})) WITHOUT ROWID", names(count), names(key_count)),
        };
        let [short, whole] = ["short", "whole"].map(|kind| format!("{kind} {}", definition.name));
        let plain = [(short.clone(), columns(key_count.max(1))), (whole.clone(), columns(field_count))];
        let database =
            definition.load(if key_count == 0 { ROWID_ROOT } else { WITHOUT_ROWID_ROOT }, &plain)?;
        let zeros = vec!["0"; key_count.max(1)].join(",");
        database.execute(&format!("INSERT INTO {} VALUES({zeros})", quote(&short)), [])?;
        let whole = quote(&whole);
        let rowid = if key_count == 0 { "rowid," } else { "" };
        let marks = vec!["?"; field_count + usize::from(key_count == 0)].join(",");
        let insert = format!("INSERT INTO {whole}({rowid}{}) VALUES({marks})", names(field_count));
        Ok(Self { database, table: quote(&definition.name), whole, insert })
    }

    /// Lets SQLite open a table whose key has this collation. Nothing is sorted in a table of one record.
    pub fn pretend_collation(&self, name: &str) -> Result<()> {
        self.database.create_collation(name, str::cmp)
    }

    /// The query for one column of the record. It fails if the column needs an unknown function or collation.
    pub fn select(&self, column: &str) -> Result<Statement<'_>> {
        self.database.prepare(&format!("SELECT t.{} FROM {} AS t NOT INDEXED", quote(column), self.table))
    }

    pub fn writer(&self) -> Result<Writer<'_>> {
        let delete = self.database.prepare(&format!("DELETE FROM {}", self.whole))?;
        Ok(Writer { delete, insert: self.database.prepare(&self.insert)? })
    }
}

/// Replaces the record of a [`Probe`].
pub struct Writer<'a> {
    delete: Statement<'a>,
    insert: Statement<'a>,
}

impl Writer<'_> {
    pub fn write(&mut self, rowid: Option<i64>, fields: &[Value]) -> Result<()> {
        let fields = fields.iter().map(|field| match field {
            Value::Null => ValueRef::Null,
            Value::Integer(integer) => ValueRef::Integer(*integer),
            Value::Real(real) => ValueRef::Real(*real),
            Value::Text(text) => ValueRef::Text(text),
            Value::Blob(blob) => ValueRef::Blob(blob),
        });
        let values = rowid.map(ValueRef::Integer).into_iter().chain(fields);
        self.delete.execute([])?;
        self.insert.execute(params_from_iter(values)).map(drop)
    }
}

fn quote(name: &str) -> String {
    String::from_utf8_lossy(&sql_name(name.as_bytes())).into_owned()
}
