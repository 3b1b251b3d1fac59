//! Runs the steps of `benches/run jobs` through rusqlite. Usage: `steps ours|plain`

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use dqlite_embed::Node;
use rusqlite::{Connection, Statement, params_from_iter};

fn main() -> Result<(), Box<dyn Error>> {
    let is_ours = std::env::args().nth(1).is_some_and(|side| side == "ours");
    let node = is_ours.then(|| Node::builder("embedded").start()).transpose()?;
    let path = match &node {
        Some(node) => {
            node.wait_until_ready(Duration::from_secs(60))?;
            node.database("app")?
        }
        None => PathBuf::from("plain.db"),
    };
    let db = Connection::open(&path)?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let [how, times, sql] = *line.split('\t').collect::<Vec<_>>() else {
            return Err(format!("expected three fields, found {line}").into());
        };
        if how == "together" {
            db.execute_batch("BEGIN")?;
        }
        let mut statements = prepare(&db, sql)?;
        for number in 0..times.parse()? {
            if how == "connect" {
                run(&mut prepare(&Connection::open(&path)?, sql)?, number)?;
            } else {
                run(&mut statements, number)?;
            }
        }
        if how == "together" {
            db.execute_batch("COMMIT")?;
        }
        println!("done");
    }
    Ok(())
}

fn prepare<'a>(db: &'a Connection, sql: &str) -> rusqlite::Result<Vec<Statement<'a>>> {
    sql.split(';').map(|sql| db.prepare(sql)).collect()
}

/// Runs the statements, and reads all their values.
fn run(statements: &mut [Statement<'_>], number: i64) -> rusqlite::Result<()> {
    for statement in statements {
        let columns = statement.column_count();
        let parameter = (statement.parameter_count() > 0).then_some(number);
        let mut rows = statement.query(params_from_iter(parameter))?;
        while let Some(row) = rows.next()? {
            (0..columns).try_for_each(|column| row.get::<_, rusqlite::types::Value>(column).map(drop))?;
        }
    }
    Ok(())
}
