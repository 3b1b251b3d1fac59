//! The refusal of a DROP TABLE that would delete or change rows of other tables.
//!
//! With foreign keys on, SQLite deletes a table's rows before it drops the table, and runs their ON DELETE actions. A
//! migration that rebuilds a table usually counts on SQLite's default, with which nothing of the kind happens. Here
//! foreign keys are on from the start, as in the C library.

use std::collections::BTreeMap;

use dqlite_formats::text::sql_name;

use super::codes::{self, SqlError};
use super::{Conn, StmtId, Value};

/// The actions that change the rows of a child table. The others fail instead.
const CHANGING_ACTIONS: [&[u8]; 3] = [b"CASCADE", b"SET NULL", b"SET DEFAULT"];

/// The table of a DROP TABLE.
#[derive(Clone, Debug)]
pub(super) struct Dropped {
    pub(super) database: Vec<u8>,
    pub(super) table: Vec<u8>,
}

impl Conn {
    /// Makes each DROP TABLE need [`Self::check_cascades`], until the client sets `foreign_keys` itself.
    pub fn refuse_cascading_drops(&mut self) {
        self.refuses_cascading_drops = true;
    }

    /// Whether the statement must pass [`Self::check_cascades`] before it runs.
    pub fn may_cascade_unasked(&self, id: StmtId) -> bool {
        self.refuses_cascading_drops
            && self.effects(id).is_some_and(|it| it.drops.is_some())
            && !self.is_explain(id)
    }

    /// Refuses a DROP TABLE that would change a row of another table. The caller keeps other writers out until the
    /// statement has run.
    ///
    /// # Errors
    /// The refusal, or the failure of a query.
    pub fn check_cascades(&mut self, id: StmtId) -> Result<(), SqlError> {
        let Some(dropped) = self.effects(id).and_then(|effects| effects.drops.clone()) else { return Ok(()) };
        let schema = sql_name(&dropped.database);
        let tables = b".sqlite_master WHERE type = 'table' AND instr(upper(sql), 'DELETE')";
        for child in self.run_all(&[b"SELECT name FROM ", &schema[..], tables].concat())? {
            if child.eq_ignore_ascii_case(&dropped.table) {
                continue;
            }
            for columns in self.changing_keys(&dropped, &child)?.into_values() {
                // A key with a NULL refers to no row.
                let complete: Vec<_> =
                    columns.iter().map(|it| [&sql_name(it)[..], b" NOT NULL"].concat()).collect();
                let from = [b"SELECT 1 FROM ", &schema[..], b".", &sql_name(&child), b" WHERE "].concat();
                let query = [&from[..], &complete.join(&b" AND "[..]), b" LIMIT 1"].concat();
                if !self.run_all(&query)?.is_empty() {
                    return Err(refusal(&dropped.table, &child));
                }
            }
        }
        Ok(())
    }

    /// The columns of each foreign key of `child` whose action the deletion of the dropped rows would run.
    fn changing_keys(
        &mut self,
        dropped: &Dropped,
        child: &[u8],
    ) -> Result<BTreeMap<i64, Vec<Vec<u8>>>, SqlError> {
        let list =
            [b"PRAGMA ", &sql_name(&dropped.database)[..], b".foreign_key_list(", &sql_name(child), b")"]
                .concat();
        let mut rows = Vec::new();
        self.for_each_row(&list, |conn, id| {
            rows.push([0, 2, 3, 6].map(|column| conn.column(id, column).map(super::ValueRef::to_value)));
        })?;
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for [key, parent, column, on_delete] in rows {
            if let (Value::Integer(key), Value::Text(parent), Value::Text(column), Value::Text(on_delete)) =
                (key?, parent?, column?, on_delete?)
                && parent.eq_ignore_ascii_case(&dropped.table)
                && CHANGING_ACTIONS.contains(&&on_delete[..])
            {
                keys.entry(key).or_default().push(column);
            }
        }
        Ok(keys)
    }
}

fn refusal(table: &[u8], child: &[u8]) -> SqlError {
    let text = format!(
        "DROP TABLE {:.200} would delete or change the rows of {:.200} that refer to it, since foreign keys are on: \
         before the transaction, run PRAGMA foreign_keys = OFF to keep those rows, or PRAGMA foreign_keys = ON to go ahead",
        String::from_utf8_lossy(&sql_name(table)),
        String::from_utf8_lossy(&sql_name(child))
    );
    SqlError::new(codes::CONSTRAINT_FOREIGNKEY, text)
}
