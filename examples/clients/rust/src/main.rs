//! An ordinary SQLite program. Under dqlite-run, the stub shop.db leads it to a cluster: see docs/coding/applications.md.

use rusqlite::{Connection, Result};

fn main() -> Result<()> {
    let db = Connection::open("shop.db")?;
    db.execute("CREATE TABLE IF NOT EXISTS orders(item TEXT)", [])?;
    db.execute("INSERT INTO orders VALUES(?1)", ["milk"])?;
    let mut query = db.prepare("SELECT item FROM orders")?;
    let items: Vec<String> = query.query_map([], |row| row.get(0))?.collect::<Result<_>>()?;
    println!("{items:?}");
    Ok(())
}
