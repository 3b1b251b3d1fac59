//! The objects in the schema table of one state.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::cursor::{Cursor, Item};
use crate::owners::Owners;
use crate::record::{Value, escape};
use crate::scratch::Definition;
use crate::state::{State, Tree};
use crate::table::{Table, decode_text};
use crate::{Result, damaged};

/// A table, index, view or trigger. In its texts, a byte that is not UTF-8 is U+FFFD and two hexadecimal digits.
#[derive(Debug)]
pub struct SchemaObject {
    kind: String,
    name: String,
    table_name: String,
    sql: String,
    rows: Option<(Rc<Table>, Tree)>,
}

impl SchemaObject {
    /// `table`, `index`, `view` or `trigger`.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The table of an index or a trigger; otherwise the object's own name.
    pub fn table_name(&self) -> &str {
        &self.table_name
    }

    /// The CREATE statement.
    pub fn sql(&self) -> &str {
        &self.sql
    }

    /// The columns, if this is an ordinary table.
    pub fn table(&self) -> Option<&Table> {
        self.rows.as_ref().map(|(table, _)| &**table)
    }

    pub(crate) fn tree(&self) -> Option<Tree> {
        self.rows.as_ref().map(|(_, tree)| *tree)
    }

    pub(crate) fn set_tree_id(&mut self, id: u32) {
        if let Some((_, tree)) = &mut self.rows {
            tree.id = id;
        }
    }
}

/// The followed objects, in the order of the schema table.
#[derive(Default)]
pub struct Catalog {
    objects: Vec<SchemaObject>,
    /// The index of each object, by kind and name.
    by_name: BTreeMap<(String, String), usize>,
}

impl Catalog {
    /// Reads the objects that belong to the tables for which `is_followed` holds. Definitions that `before` has parsed
    /// are used again. The trees have no IDs yet.
    pub fn read(
        (state, schema): (&State<'_>, Tree),
        owners: &Owners,
        before: &Self,
        is_followed: impl Fn(&str) -> bool,
    ) -> Result<Self> {
        let mut catalog = Self::default();
        let mut cursor = Cursor::new(Some((state, schema)), owners);
        loop {
            let entry = match cursor.next()? {
                Item::Row(entry) => entry,
                Item::Kept(page) => return Err(damaged(page, "one use of the page", "two")),
                Item::End => return Ok(catalog),
            };
            let fields = decode_text(entry.fields(5)?, state.encoding());
            let [kind, name, table_name, sql] = [0, 1, 2, 4].map(|field| text(fields.get(field)));
            // Automatic indexes have this prefix too.
            let is_internal = name.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("sqlite_"));
            if is_internal || !is_followed(&table_name) {
                continue;
            }
            let mut object =
                SchemaObject { kind: kind.to_ascii_lowercase(), name, table_name, sql, rows: None };
            if object.kind == "table"
                && let Some(root) = root_page(fields.get(3), &object.name)?
            {
                let is_escaped =
                    matches!(fields.get(4), Some(Value::Text(sql)) if sql != object.sql.as_bytes());
                let table = before.parse(&object, is_escaped, state)?;
                let has_rowids = table.sortings().is_empty();
                object.rows = Some((table, Tree { id: 0, root, has_rowids }));
            }
            let key = (object.kind.clone(), object.name.clone());
            if catalog.by_name.insert(key, catalog.objects.len()).is_some() {
                return Err(damaged(1, &format!("one {} named {}", object.kind, object.name), "two"));
            }
            catalog.objects.push(object);
        }
    }

    pub fn objects(&self) -> &[SchemaObject] {
        &self.objects
    }

    pub fn objects_mut(&mut self) -> &mut [SchemaObject] {
        &mut self.objects
    }

    /// The index of the object that has the same kind and name as `like`, which is from another catalog.
    pub fn find(&self, like: &SchemaObject) -> Option<usize> {
        self.by_name.get(&(like.kind.clone(), like.name.clone())).copied()
    }

    fn parse(&self, object: &SchemaObject, is_escaped: bool, state: &State<'_>) -> Result<Rc<Table>> {
        let definition = Definition {
            name: object.name.clone(),
            sql: object.sql.clone(),
            is_escaped,
            encoding: state.encoding(),
        };
        match self.find(object).and_then(|index| self.objects.get(index)?.rows.as_ref()) {
            Some((table, _)) if *table.definition() == definition => Ok(Rc::clone(table)),
            _ => Table::parse(definition).map(Rc::new),
        }
    }
}

fn text(field: Option<&Value>) -> String {
    match field {
        Some(Value::Text(bytes) | Value::Blob(bytes)) => escape(bytes),
        _ => String::new(),
    }
}

/// `None` for a virtual table.
fn root_page(field: Option<&Value>, table: &str) -> Result<Option<u32>> {
    let root = match field {
        Some(Value::Null) => Some(0),
        Some(Value::Integer(root)) => u32::try_from(*root).ok(),
        // SQLite converts text too, which an edit through `writable_schema` can leave.
        other => text(other).parse().ok(),
    };
    let root =
        root.ok_or_else(|| damaged(1, &format!("a page number as the root of {table}"), "another value"))?;
    Ok(Some(root).filter(|root| *root != 0))
}
